/* Resolves a name 50 times a second. Prints "ok SECONDS" or the error for each lookup. */
#include <netdb.h>
#include <stdio.h>
#include <time.h>
#include <unistd.h>

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

int main(int count, char **arguments) {
    for (;; usleep(20000)) {
        struct addrinfo *found;
        double start = now();
        int error = getaddrinfo(arguments[count - 1], NULL, NULL, &found);
        if (error) {
            printf("%s after %.3f\n", gai_strerror(error), now() - start);
        } else {
            printf("ok %.3f\n", now() - start);
            freeaddrinfo(found);
        }
        fflush(stdout);
    }
}
