// Injects clock jumps and slow disk syncs without privileges. scripts/torture loads this library with LD_PRELOAD and
// writes the two parameters to the file in TORTURE_FAULTS. File timestamps are not affected.

#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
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

int fsync(int file) {
    wait_for_disk();
    return (int)syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    wait_for_disk();
    return (int)syscall(SYS_fdatasync, file);
}

int syncfs(int file) {
    wait_for_disk();
    return (int)syscall(SYS_syncfs, file);
}
