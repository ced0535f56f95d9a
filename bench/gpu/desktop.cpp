// A library for LD_PRELOAD that shows a program another machine: files of /proc are read from the folder
// FLEETUNE_BENCH_MACHINE, if that has them. lab_desktops.py writes the folder.
#include <dlfcn.h>
#include <fcntl.h>
#include <unistd.h>

#include <climits>
#include <cstdarg>
#include <cstdio>
#include <cstdlib>
#include <cstring>

// Rust's standard library opens all files with this function.
extern "C" int open64(const char* path, int flags, ...) {
    static const auto next = reinterpret_cast<int (*)(const char*, int, ...)>(dlsym(RTLD_NEXT, "open64"));
    static const char* const machine = std::getenv("FLEETUNE_BENCH_MACHINE");
    va_list rest;
    va_start(rest, flags);
    mode_t mode = (flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, mode_t) : 0;
    va_end(rest);
    char other[PATH_MAX];
    bool is_replaced = machine && std::strncmp(path, "/proc/", 6) == 0
        && std::snprintf(other, sizeof other, "%s%s", machine, path) < PATH_MAX && access(other, F_OK) == 0;
    return next(is_replaced ? other : path, flags, mode);
}
