/* A program for 32-bit x86 without a C library. Its exit code is the number of its calls that fail. */
static int fails(int number, int first, void *second) {
    int result;
    __asm__ volatile("int $0x80" : "=a"(result) : "a"(number), "b"(first), "c"(second) : "memory");
    return result < 0;
}

void _start(void) {
    static char buffer[256];
    /* getuid32, fstat64, ugetrlimit and clock_gettime64 exist only for 32 bits. The first call is exit. */
    fails(1, fails(199, 0, 0) + fails(197, 1, buffer) + fails(191, 7, buffer) + fails(403, 0, buffer), 0);
}
