/* Applies rules of macOS and of Arm kernels to a program on Linux.
 *
 *   PAGE_BYTES=16384   larger pages: mmap aligns and rounds up, munmap rounds up and refuses other
 *                      addresses, and there is no mremap
 *   NO_PROC=1          /proc and /sys do not exist
 *   NO_RLIMIT=1        RLIMIT_DATA is refused for ordinary sizes
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

long __sysconf(int name);

static size_t page(void) {
    const char *bytes = getenv("PAGE_BYTES");
    return bytes ? atol(bytes) : __sysconf(_SC_PAGESIZE);
}

static size_t whole_pages(size_t bytes) { return (bytes + page() - 1) / page() * page(); }

static int fail(int error) {
    errno = error;
    return -1;
}

long sysconf(int name) {
    if (name == _SC_PHYS_PAGES) return __sysconf(name) * __sysconf(_SC_PAGESIZE) / page();
    return name == _SC_PAGESIZE ? (long)page() : __sysconf(name);
}

/* Returns free addresses for `bytes` that start at a page. */
static void *reserve(size_t bytes) {
    int flags = MAP_PRIVATE | MAP_ANONYMOUS;
    char *start = (char *)syscall(SYS_mmap, NULL, bytes + page(), PROT_NONE, flags, -1, 0L);
    if (start == MAP_FAILED) return start;
    char *aligned = (char *)whole_pages((size_t)start + 1);
    syscall(SYS_munmap, start, aligned - start);
    if (start + page() > aligned) syscall(SYS_munmap, aligned + bytes, start + page() - aligned);
    return aligned;
}

void *mmap(void *at, size_t bytes, int access, int flags, int file, off_t offset) {
    if (offset % page()) return (void *)(long)fail(EINVAL);
    if (!at && bytes) {
        bytes = whole_pages(bytes);
        if ((at = reserve(bytes)) == MAP_FAILED) return at;
        flags |= MAP_FIXED;
    }
    return (void *)syscall(SYS_mmap, at, bytes, access, flags, file, offset);
}

void *mmap64(void *at, size_t bytes, int access, int flags, int file, off64_t offset) {
    return mmap(at, bytes, access, flags, file, offset);
}

int munmap(void *at, size_t bytes) {
    return (size_t)at % page() ? fail(EINVAL) : syscall(SYS_munmap, at, whole_pages(bytes));
}

void *mremap(void *at, size_t bytes, size_t wanted, int flags, ...) {
    return (void *)(long)fail(EINVAL);
}

static int is_hidden(const char *path) {
    return getenv("NO_PROC") && (!strncmp(path, "/proc/", 6) || !strncmp(path, "/sys/", 5));
}

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int mode = va_arg(rest, int);
    va_end(rest);
    return is_hidden(path) ? fail(ENOENT) : syscall(SYS_openat, AT_FDCWD, path, flags, mode);
}

int setrlimit(__rlimit_resource_t resource, const struct rlimit *limit) {
    int is_ordinary = resource == RLIMIT_DATA && limit->rlim_cur < (400UL << 30);
    if (getenv("NO_RLIMIT") && is_ordinary) return fail(EINVAL);
    return syscall(SYS_prlimit64, 0, resource, limit, NULL);
}
