/* Offsets the wall clock of one process from the moment it starts.
 *
 * Preloaded into `holdfast node`. Each node has a file in HOLDFAST_DRILL_CLOCKS, named after its
 * configuration directory (`node-2`) and shared with the drill. The file holds one number: the clock
 * offset in milliseconds. The monotonic clock is not changed. Processes other than
 * `holdfast node --config FILE` are not affected.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <limits.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static _Atomic int64_t *offset_ms;
static int (*real_clock)(clockid_t, struct timespec *);

int clock_gettime(clockid_t id, struct timespec *at) {
    if (!real_clock) real_clock = (int (*)(clockid_t, struct timespec *))dlsym(RTLD_NEXT, "clock_gettime");
    int result = real_clock(id, at);
    if (result || !offset_ms || (id != CLOCK_REALTIME && id != CLOCK_REALTIME_COARSE)) return result;
    int64_t off = atomic_load_explicit(offset_ms, memory_order_relaxed);
    int64_t ns = at->tv_nsec + off % 1000 * 1000000;
    at->tv_sec += off / 1000 + (ns >= 1000000000) - (ns < 0);
    at->tv_nsec = (ns + 1000000000) % 1000000000;
    return 0;
}

int gettimeofday(struct timeval *restrict at, void *restrict zone) {
    struct timespec now;
    (void)zone;
    if (clock_gettime(CLOCK_REALTIME, &now)) return -1;
    if (at) *at = (struct timeval){now.tv_sec, now.tv_nsec / 1000};
    return 0;
}

time_t time(time_t *at) {
    struct timespec now;
    if (clock_gettime(CLOCK_REALTIME, &now)) return (time_t)-1;
    if (at) *at = now.tv_sec;
    return now.tv_sec;
}

static void setup(const char *config) {
    const char *base = getenv("HOLDFAST_DRILL_CLOCKS");
    char dir[PATH_MAX], path[2 * PATH_MAX];
    if (!base || !realpath(config, dir)) return;
    *strrchr(dir, '/') = 0;
    snprintf(path, sizeof path, "%s%s", base, strrchr(dir, '/'));
    int fd = open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0644);
    if (fd < 0 || ftruncate(fd, sizeof *offset_ms)) _exit(99);
    void *page = mmap(NULL, sizeof *offset_ms, PROT_READ, MAP_SHARED, fd, 0);
    close(fd);
    if (page == MAP_FAILED) _exit(99);
    offset_ms = page;
}

__attribute__((constructor)) static void start(void) {
    static char line[1 << 16];
    int fd = open("/proc/self/cmdline", O_RDONLY | O_CLOEXEC);
    if (fd < 0) return;
    ssize_t size = read(fd, line, sizeof line - 1);
    close(fd);
    const char *config = NULL;
    int node = 0, place = 0;
    for (char *at = line; size > 0 && at < line + size; at += strlen(at) + 1, place++) {
        if (place == 1) node = !strcmp(at, "node");
        if (!strcmp(at, "--config") && at + strlen(at) + 1 < line + size) config = at + strlen(at) + 1;
    }
    if (node && config) setup(config);
}
