/* Preloaded into User-Mode Linux, this makes the guest's time pass SLOWDOWN times more slowly.
 *
 * System calls are so expensive there that the heartbeats of three Ray nodes would take the whole CPU. The kernel reads
 * only the monotonic clock after it has booted, and sets only relative timers.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <time.h>

#define NS_PER_S 1000000000LL

static typeof(clock_gettime) *real_clock_gettime;
static typeof(timer_settime) *real_timer_settime;

__attribute__((constructor)) static void find_real_functions(void) {
    real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    real_timer_settime = dlsym(RTLD_NEXT, "timer_settime");
}

static struct timespec scaled(struct timespec time, int factor, int divisor) {
    long long ns = (time.tv_sec * NS_PER_S + time.tv_nsec) * factor / divisor;
    return (struct timespec){ns / NS_PER_S, ns % NS_PER_S};
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int status = real_clock_gettime(clock, time);
    if (status == 0 && clock == CLOCK_MONOTONIC) *time = scaled(*time, 1, SLOWDOWN);
    return status;
}

int timer_settime(timer_t timer, int flags, const struct itimerspec *new, struct itimerspec *old) {
    struct itimerspec later = {scaled(new->it_interval, SLOWDOWN, 1), scaled(new->it_value, SLOWDOWN, 1)};
    return real_timer_settime(timer, flags, &later, old);
}
