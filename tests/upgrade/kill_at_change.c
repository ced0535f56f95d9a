// Preloaded library that kills its process with SIGKILL just before its change of files with the number KILL_AT_CHANGE.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <unistd.h>

static atomic_int changes;

static int is_data_file(int fd) {
    struct stat status;
    return fd > STDERR_FILENO && fstat(fd, &status) == 0 && S_ISREG(status.st_mode);
}

static void count_change(void) {
    if (++changes == atoi(getenv("KILL_AT_CHANGE"))) kill(getpid(), SIGKILL);
}

#define COUNTED(type, name, parameters, arguments, is_change)     \
    type name parameters {                                        \
        if (is_change) count_change();                            \
        return ((type(*) parameters)dlsym(RTLD_NEXT, #name))arguments; \
    }

COUNTED(ssize_t, write, (int fd, const void *bytes, size_t count), (fd, bytes, count), is_data_file(fd))
COUNTED(ssize_t, writev, (int fd, const struct iovec *parts, int count), (fd, parts, count), is_data_file(fd))
COUNTED(ssize_t, pwrite64, (int fd, const void *bytes, size_t count, off64_t at), (fd, bytes, count, at), 1)
COUNTED(int, ftruncate64, (int fd, off64_t length), (fd, length), 1)
COUNTED(int, rename, (const char *from, const char *to), (from, to), 1)
COUNTED(int, renameat, (int at, const char *from, int to_at, const char *to), (at, from, to_at, to), 1)
COUNTED(int, unlink, (const char *path), (path), 1)
COUNTED(int, unlinkat, (int at, const char *path, int flags), (at, path, flags), 1)
// Calls that bypass the C library, as renames by rustix do, lie between two syncs.
COUNTED(int, fsync, (int fd), (fd), 1)
