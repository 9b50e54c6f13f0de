// The only program of the images that replace those of an application. It ignores all arguments after `--`.
//
//   serve NAME PORT...    answers with NAME on each PORT, such as 80/tcp or 53/udp
//   ask HOST PORT...      prints the answer of each pair of a host and a TCP port; fails if one has none
//   once LINE FILE...     appends LINE to each FILE
#include <netdb.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static void check(int succeeded, const char *object) {
    if (succeeded) return;
    perror(object);
    exit(1);
}

static void stop(int signal) { _exit(0); }

static int serve(const char *name, int count, char **ports) {
    struct pollfd sockets[count];
    // The first process of a container ignores each signal that has no handler.
    for (int number = 1; number < SIGRTMIN; number++) signal(number, number == SIGPIPE ? SIG_IGN : stop);
    for (int i = 0; i < count; i++) {
        struct sockaddr_in address = {AF_INET, htons(atoi(ports[i]))};
        int type = strstr(ports[i], "udp") ? SOCK_DGRAM : SOCK_STREAM, fd = socket(AF_INET, type, 0);
        setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
        check(!bind(fd, (void *)&address, sizeof address) && (type == SOCK_DGRAM || !listen(fd, 64)), ports[i]);
        sockets[i] = (struct pollfd){fd, POLLIN};
    }
    while (poll(sockets, count, -1) > 0) {
        for (int i = 0; i < count; i++) {
            if (!sockets[i].revents) continue;
            if (strstr(ports[i], "udp")) {
                struct sockaddr peer;
                socklen_t size = sizeof peer;
                recvfrom(sockets[i].fd, NULL, 0, 0, &peer, &size);
                sendto(sockets[i].fd, name, strlen(name), 0, &peer, size);
            } else {
                int fd = accept(sockets[i].fd, NULL, NULL);
                send(fd, name, strlen(name), 0);
                close(fd);
            }
        }
    }
    return 1;
}

static int ask(const char *host, const char *port) {
    struct addrinfo hints = {.ai_family = AF_INET, .ai_socktype = SOCK_STREAM}, *found;
    if (getaddrinfo(host, port, &hints, &found)) return puts("no address"), 1;
    char answer[256] = "";
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    struct timeval timeout = {.tv_sec = 1};
    setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof timeout);
    setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
    int failed = connect(fd, found->ai_addr, found->ai_addrlen) || read(fd, answer, sizeof answer - 1) <= 0;
    close(fd);
    puts(failed ? "no answer" : answer);
    return failed;
}

int main(int, char **arguments) {
    int count = 0, failed = 0;
    while (arguments[count] && strcmp(arguments[count], "--")) count++;
    if (count < 3) return 2;
    if (!strcmp(arguments[1], "serve")) return serve(arguments[2], count - 3, arguments + 3);
    if (!strcmp(arguments[1], "ask")) {
        for (int i = 2; i + 1 < count; i += 2) failed |= ask(arguments[i], arguments[i + 1]);
        return failed;
    }
    for (int i = 3; i < count; i++) {
        FILE *file = fopen(arguments[i], "a");
        check(file && fputs(arguments[2], file) >= 0 && !fclose(file), arguments[i]);
    }
    return 0;
}
