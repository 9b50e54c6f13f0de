/* Without arguments, prints the numbers of the system calls that are denied. With one, prints the effective user. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

/* Later calls are denied by runtimes whose libseccomp is older than they are. */
#define LAST 450

/* These calls take no argument that could make them fail. They would block, or act on the whole machine. */
static int is_skipped(long number) {
#ifdef __x86_64__
    if (number == SYS_pause || number == SYS_vfork || number == SYS_fork || (number >= 335 && number < 424)) return 1;
#endif
    /* The filter looks at the arguments of these two. */
    if (number == SYS_socket || number == SYS_personality) return 1;
    /* The kernel itself denies landlock_restrict_self where programs can gain rights, which another case compares. */
    if (number == 446) return 1;
    return number == SYS_sync || number == SYS_vhangup || number == SYS_rt_sigreturn;
}

int main(int count, char **arguments) {
    (void)arguments;
    if (count > 1) return printf("effective user %d\n", geteuid()) < 0;
    for (long number = 0; number <= LAST; number++) {
        int status;
        if (is_skipped(number)) continue;
        if (fork() == 0) {
            alarm(2);
            /* Each argument is invalid, so that no call has an effect. */
            _exit(syscall(number, -1L, -1L, -1L, -1L, -1L, -1L) < 0 && (errno == EPERM || errno == ENOSYS));
        }
        wait(&status);
        if (WIFEXITED(status) && WEXITSTATUS(status) == 1) printf("%ld\n", number);
    }
    return printf("addresses without randomness: %ld\n", syscall(SYS_personality, 0x40000L)) < 0;
}
