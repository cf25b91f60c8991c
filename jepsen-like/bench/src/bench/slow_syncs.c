/* Runs a program, and delays every fsync and fdatasync of that program and its descendants. slow_syncs.rs compiles this file.
 *
 * Usage: SLOW_SYNCS_NS=NANOSECONDS slow_syncs PROGRAM [ARGUMENT...] */

#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <signal.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#ifndef SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
#define SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV (1UL << 5)
#endif

/* The exit code of a benchmark that could not run. */
#define FAILED 2
#define NS_PER_SECOND 1000000000
/* The most syncs whose delays overlap. Each blocks one thread of a server. Further syncs wait in the kernel. */
#define WAITING_MAX 4096

static int64_t now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * NS_PER_SECOND + now.tv_nsec;
}

/* Makes the kernel suspend each sync and report it on the returned descriptor, which is closed on exec. */
static int intercept_syncs(void) {
    struct sock_filter code[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
    };
    struct sock_fprog filter = {.len = sizeof code / sizeof *code, .filter = code};
    /* Without the second flag, a signal would restart the delay. Go sends signals to preempt its threads. */
    unsigned long flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    if (prctl(PR_SET_NO_NEW_PRIVS, 1L, 0L, 0L, 0L) != 0) return -1;
    return (int)syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &filter);
}

/* Resumes each sync after the latency. All delays are equal, so the syncs are due in their order of arrival. ENOENT means that the
 * syncing thread was killed or interrupted. */
static _Noreturn void delay_syncs(int listener, int64_t latency_ns) {
    static struct {
        uint64_t id;
        int64_t due_ns;
    } waiting[WAITING_MAX];
    size_t first = 0, count = 0;
    for (;;) {
        int64_t left_ns = count > 0 ? waiting[first].due_ns - now_ns() : 0;
        if (count > 0 && left_ns <= 0) {
            struct seccomp_notif_resp resume = {.id = waiting[first].id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
            if (ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &resume) != 0 && errno != ENOENT) err(FAILED, "cannot resume a sync");
            first = (first + 1) % WAITING_MAX;
            count--;
            continue;
        }
        struct timespec left = {.tv_sec = left_ns / NS_PER_SECOND, .tv_nsec = left_ns % NS_PER_SECOND};
        struct pollfd ready = {.fd = listener, .events = count < WAITING_MAX ? POLLIN : 0};
        if (ppoll(&ready, 1, count > 0 ? &left : NULL, NULL) < 0 && errno != EINTR) err(FAILED, "cannot wait for a sync");
        if (!(ready.revents & POLLIN)) continue;
        struct seccomp_notif call = {0};
        if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call) == 0) {
            size_t last = (first + count++) % WAITING_MAX;
            waiting[last].id = call.id;
            waiting[last].due_ns = now_ns() + latency_ns;
        } else if (errno != ENOENT && errno != EINTR) {
            err(FAILED, "cannot receive a sync");
        }
    }
}

int main(int count, char **arguments) {
    const char *latency_ns = getenv("SLOW_SYNCS_NS");
    if (count < 2 || !latency_ns) errx(FAILED, "expected a program and SLOW_SYNCS_NS");
    int listener = intercept_syncs();
    if (listener < 0) err(FAILED, "nothing was measured, because --sync-latency needs Linux 5.19 or later with seccomp notifications");
    /* The program keeps this process, so its signals and its exit code need no forwarding. */
    pid_t program = getpid(), child = fork();
    if (child < 0) err(FAILED, "cannot start the process that delays syncs");
    if (child > 0) {
        execvp(arguments[1], arguments + 1);
        err(FAILED, "cannot run %s", arguments[1]);
    }
    /* The child ends exactly when the program does. Servers still sync after Ctrl-C. */
    signal(SIGINT, SIG_IGN);
    prctl(PR_SET_PDEATHSIG, (long)SIGKILL);
    if (getppid() != program) return 0;
    prctl(PR_SET_TIMERSLACK, 1L);
    delay_syncs(listener, atoll(latency_ns));
}
