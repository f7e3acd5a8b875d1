/*
 * Workaround for user-mode Linux on CPUs whose extended state (AVX-512, AMX) is larger than its kernel expects.
 *
 * User-mode Linux 6.1 saves and restores only the first 832 bytes of a process's extended state, and since Linux 5.8 the host
 * rejects a partial state. This ptrace(2) wrapper keeps the full state for each of the kernel's save buffers, and restores all of
 * it.
 */
#define _GNU_SOURCE
#include <elf.h>
#include <errno.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>
#include <sys/ptrace.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

enum { STATE = 16384, PLACES = 4096, TRIES = 64 };

/* Keyed by the address of the kernel's save buffer. Untouched entries use no physical memory. */
static struct {
    void *place;
    size_t size;
    char state[STATE];
} saved[PLACES];

static int find(void *place)
{
    unsigned first = ((uintptr_t)place >> 6) % PLACES;

    for (unsigned tries = 0; tries < TRIES; tries++) {
        unsigned at = (first + tries) % PLACES;

        if (!saved[at].place || saved[at].place == place)
            return (int)at;
    }
    return (int)first;
}

static long transfer(int request, long pid, void *kind, struct iovec *part)
{
    int at = find(part->iov_base);
    struct iovec whole = { saved[at].state, STATE };

    if (request == PTRACE_GETREGSET || saved[at].place != part->iov_base) {
        if (syscall(SYS_ptrace, PTRACE_GETREGSET, pid, kind, &whole) < 0)
            return -1;
        saved[at].place = part->iov_base;
        saved[at].size = whole.iov_len;
    }
    if (part->iov_len > saved[at].size)
        part->iov_len = saved[at].size;
    if (request == PTRACE_GETREGSET) {
        memcpy(part->iov_base, saved[at].state, part->iov_len);
        return 0;
    }
    memcpy(saved[at].state, part->iov_base, part->iov_len);
    whole.iov_len = saved[at].size;
    return syscall(SYS_ptrace, PTRACE_SETREGSET, pid, kind, &whole);
}

long ptrace(enum __ptrace_request request, ...)
{
    va_list rest;
    va_start(rest, request);
    long pid = va_arg(rest, long), word;
    void *address = va_arg(rest, void *), *data = va_arg(rest, void *);
    va_end(rest);

    if ((request == PTRACE_GETREGSET || request == PTRACE_SETREGSET) && (uintptr_t)address == NT_X86_XSTATE)
        return transfer(request, pid, address, data);
    if (request != PTRACE_PEEKTEXT && request != PTRACE_PEEKDATA && request != PTRACE_PEEKUSER)
        return syscall(SYS_ptrace, request, pid, address, data);
    if (syscall(SYS_ptrace, request, pid, address, &word) < 0) /* the libc wrapper returns the word directly */
        return -1;
    errno = 0;
    return word;
}
