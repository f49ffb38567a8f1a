// A stand-in for NVIDIA's libnvidia-ml.so.1. Each call reads the file STATE, which gpu_machine.py writes.
#include <stdio.h>
#include <string.h>
#include <unistd.h>

enum { SUCCESS, NOT_SUPPORTED = 3, NOT_FOUND = 6, TOO_SMALL = 7, GPU_IS_LOST = 15, DEVICES_MAX = 32, CLOCK_OF_MEMORY = 2 };
typedef unsigned long long u64;

// An instance has the handle of its card as its parent. Handles count from 1.
struct device { char uuid[64], pci[32], link[32], name[96], holders[256]; int error, percent, mode, capability, bus_bits, megahertz, is_numa; long parent; u64 total, used, held, ecc; };
struct state { int error, delay_ms, count; struct device all[DEVICES_MAX + 1]; };
struct pci { char legacy[16]; unsigned domain, bus, device, id, subsystem; char address[32]; };
struct memory { unsigned version; u64 total, reserved, free, used; };
struct process { unsigned pid; u64 memory; unsigned gpu_instance, compute_instance; };

static struct state load(void) {
    struct state state = {0};
    FILE *file = fopen(STATE, "r");
    if (fscanf(file, "%d %d", &state.error, &state.delay_ms) != 2) state.error = 999;
    for (struct device *it = state.all + 1; state.count < DEVICES_MAX; it++, state.count++)
        if (fscanf(file, "%63s %31s %31s %d %d %ld %llu %llu %llu %llu %d %d %d %d %d %255s %95[^\n]", it->uuid, it->pci, it->link, &it->error,
                   &it->percent, &it->parent, &it->total, &it->used, &it->held, &it->ecc, &it->mode, &it->capability, &it->bus_bits,
                   &it->megahertz, &it->is_numa, it->holders, it->name) != 17) break;
    fclose(file);
    return state;
}

#define DEVICE struct device it = load().all[handle]; if (it.error || !it.uuid[0]) return it.error ? it.error : GPU_IS_LOST

#ifdef DEVICES
// Like the driver, this leaves out the cards whose files cannot be opened. Their numbers run against the bus.
static unsigned minor_of(long handle) { return load().count - handle; }
static int is_open(long handle) {
    char path[32];
    sprintf(path, "/dev/nvidia%u", minor_of(handle));
    FILE *file = fopen(path, "r");
    return file && !fclose(file);
}
int nvmlDeviceGetMinorNumber(long handle, unsigned *out) { *out = minor_of(handle); return SUCCESS; }
int nvmlDeviceGetCount_v2(unsigned *out);
int cuInit(unsigned flags) { return SUCCESS; }
int cuDeviceGetCount(unsigned *out) { return nvmlDeviceGetCount_v2(out); }
#else
#define is_open(handle) 1
#endif

// The handle of the device with this index among those with this parent, or 0.
static long find(long parent, unsigned index) {
    struct state state = load();
    for (long handle = 1; handle <= state.count; handle++)
        if (state.all[handle].parent == parent && is_open(handle) && index-- == 0) return handle;
    return 0;
}

static int address(const char *text, struct pci *out) {
    if (text[0] == '-') return NOT_SUPPORTED;
    snprintf(out->address, sizeof out->address, "0000%.12s", text);
    out->id = 0x20b010de;
    return SUCCESS;
}

static int record(char sign) {
    FILE *file = fopen(STATE ".sessions", "a");
    if (file) fputc(sign, file), fclose(file);
    return SUCCESS;
}

int nvmlInit_v2(void) { int error = load().error; return error ? error : record('+'); }
int nvmlShutdown(void) { return record('-'); }
int nvmlSystemGetDriverVersion(char *out, unsigned size) { strcpy(out, "550.54"); return SUCCESS; }
#ifndef CUDA_VERSION
#define CUDA_VERSION 12040
#endif
int nvmlSystemGetCudaDriverVersion_v2(int *out) { *out = CUDA_VERSION; return SUCCESS; }
int nvmlDeviceGetCount_v2(unsigned *out) { for (*out = 0; find(0, *out);) ++*out; return load().error; }

// A card is initialized when its handle is requested for the first time.
int nvmlDeviceGetHandleByIndex_v2(unsigned index, long *out) {
    static char is_ready[DEVICES_MAX + 1];
    long handle = *out = find(0, index);
    DEVICE;
    if (!is_ready[handle]) usleep(load().delay_ms * 1000);
    is_ready[handle] = 1;
    return SUCCESS;
}

int nvmlDeviceGetUUID(long handle, char *out, unsigned size) { DEVICE; strcpy(out, it.uuid); return SUCCESS; }
int nvmlDeviceGetName(long handle, char *out, unsigned size) { DEVICE; strcpy(out, it.name); return SUCCESS; }
int nvmlDeviceGetComputeMode(long handle, int *out) { DEVICE; *out = it.mode; return SUCCESS; }
int nvmlDeviceGetCudaComputeCapability(long handle, int *major, int *minor) { DEVICE; *major = it.capability / 10, *minor = it.capability % 10; return SUCCESS; }
int nvmlDeviceGetMemoryBusWidth(long handle, unsigned *out) { DEVICE; *out = it.bus_bits; return SUCCESS; }
int nvmlDeviceGetMaxClockInfo(long handle, int clock, unsigned *out) { DEVICE; *out = it.megahertz; return clock == CLOCK_OF_MEMORY ? SUCCESS : NOT_SUPPORTED; }
int nvmlDeviceGetNumaNodeId(long handle, unsigned *out) { DEVICE; *out = 1; return it.is_numa ? SUCCESS : NOT_SUPPORTED; }
int nvmlDeviceGetPciInfo_v3(long handle, struct pci *out) { DEVICE; return address(it.pci, out); }
int nvmlDeviceGetTotalEccErrors(long handle, int kind, int counter, u64 *out) { DEVICE; *out = it.ecc; return SUCCESS; }
int nvmlDeviceGetNvLinkState(long handle, unsigned link, int *out) { *out = link == 0; return SUCCESS; }
int nvmlDeviceGetNvLinkRemotePciInfo_v2(long handle, unsigned link, struct pci *out) { DEVICE; return address(it.link, out); }
int nvmlDeviceGetMigMode(long handle, int *now, int *next) { DEVICE; *now = *next = find(handle, 0) != 0; return SUCCESS; }
int nvmlDeviceGetMaxMigDeviceCount(long handle, unsigned *out) { *out = 7; return SUCCESS; }
int nvmlDeviceGetMigDeviceHandleByIndex(long card, unsigned index, long *out) { return (*out = find(card, index)) ? SUCCESS : NOT_FOUND; }

int nvmlDeviceGetMemoryInfo_v2(long handle, struct memory *out) {
    DEVICE;
    out->total = it.total, out->used = it.used, out->free = it.total - it.used;
    return it.total ? SUCCESS : NOT_SUPPORTED;
}

int nvmlDeviceGetUtilizationRates(long handle, unsigned *out) {
    DEVICE;
    *out = it.percent;
    return it.parent ? NOT_SUPPORTED : SUCCESS;
}

// With -DMPS, the processes are clients of MPS.
#ifdef MPS
#define nvmlDeviceGetComputeRunningProcesses_v3 nvmlDeviceGetMPSComputeRunningProcesses_v3
#endif
int nvmlDeviceGetComputeRunningProcesses_v3(long handle, unsigned *count, struct process *out) {
    DEVICE;
    struct process all[16] = {{.pid = 4242, .memory = it.held}};
    unsigned found = it.held > 0, room = out ? *count : 0;
    int length;
    for (char *rest = it.holders; found < 16; rest += length, found++)
        if (sscanf(rest, "%u:%llu,%n", &all[found].pid, &all[found].memory, &length) != 2) break;
    *count = found;
    if (found > room) return TOO_SMALL;
    if (found) memcpy(out, all, found * sizeof *all);
    return SUCCESS;
}
