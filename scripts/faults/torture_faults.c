// Injects clock jumps and slow disk syncs without privileges. scripts/torture loads this library with LD_PRELOAD and
// writes the two parameters to the file in TORTURE_FAULTS. File timestamps are not affected.
// TORTURE_DROP_SYNCS names an ending, such as ".pack". Syncs of these files do nothing, which a power cut must reveal.

#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

struct faults {
    int64_t clock_ahead_s;
    int64_t sync_delay_ms;
};

static const struct faults none;
static const volatile struct faults *faults = &none;

__attribute__((constructor)) static void begin(void) {
    const char *path = getenv("TORTURE_FAULTS");
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (file < 0) return;
    void *shared = mmap(NULL, sizeof *faults, PROT_READ, MAP_SHARED, file, 0);
    if (shared != MAP_FAILED) faults = shared;
    close(file);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = (int)syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && clock == CLOCK_REALTIME) time->tv_sec += faults->clock_ahead_s;
    return result;
}

static void wait_for_disk(void) {
    int64_t delay_ms = faults->sync_delay_ms;
    struct timespec pause = {delay_ms / 1000, delay_ms % 1000 * 1000000};
    if (delay_ms > 0) nanosleep(&pause, NULL);
}

static int is_dropped(int file) {
    const char *ending = getenv("TORTURE_DROP_SYNCS");
    if (!ending) return 0;
    char link[32];
    char path[4096] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    ssize_t start = readlink(link, path, sizeof path - 1) - (ssize_t)strlen(ending);
    return start >= 0 && strcmp(path + start, ending) == 0;
}

int fsync(int file) {
    if (is_dropped(file)) return 0;
    wait_for_disk();
    return (int)syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    if (is_dropped(file)) return 0;
    wait_for_disk();
    return (int)syscall(SYS_fdatasync, file);
}

int syncfs(int file) {
    wait_for_disk();
    return (int)syscall(SYS_syncfs, file);
}
