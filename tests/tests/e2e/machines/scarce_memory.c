// Shows an agent the file that MEMINFO names in place of /proc/meminfo, while that file exists.
// Its trainers see the real one, so they pass their own check. With WHOLE_MACHINE, the agent has no control group.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static const char *meminfo, *whole_machine;

__attribute__((constructor)) static void start(int count, char **words) {
    if (count > 1 && strcmp(words[1], "agent") == 0) {
        meminfo = getenv("MEMINFO");
        whole_machine = getenv("WHOLE_MACHINE");
    }
}

int open64(const char *path, int flags, ...) {
    mode_t mode = 0;
    if ((flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE) {
        va_list more;
        va_start(more, flags);
        mode = va_arg(more, mode_t);
        va_end(more);
    }
    if (meminfo && strcmp(path, "/proc/meminfo") == 0 && access(meminfo, R_OK) == 0) path = meminfo;
    if (whole_machine && strcmp(path, "/proc/self/cgroup") == 0) path = "/dev/null";
    int (*real)(const char *, int, ...) = dlsym(RTLD_NEXT, "open64");
    return real(path, flags, mode);
}
