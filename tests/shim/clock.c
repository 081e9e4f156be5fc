/* An LD_PRELOAD library that skews the wall clock.
 *
 * From SIGUSR1 on the wall clock is SEALANE_CLOCK_AHEAD seconds ahead; with SEALANE_CLOCK_SHIFT it is that many seconds ahead, or
 * behind, from the start. The monotonic clocks are unaffected. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <signal.h>
#include <stdlib.h>
#include <time.h>

static int (*real_clock_gettime)(clockid_t, struct timespec *);
static long ahead;
static volatile sig_atomic_t wrong;

static void set_wrong(int signal) {
  (void)signal;
  wrong = 1;
}

__attribute__((constructor(101))) static void start(void) {
  const char *seconds = getenv("SEALANE_CLOCK_AHEAD");
  const char *shift = getenv("SEALANE_CLOCK_SHIFT");
  real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
  if (shift) {
    ahead = strtol(shift, NULL, 10);
    wrong = 1;
    return;
  }
  if (!seconds) return;
  ahead = strtol(seconds, NULL, 10);
  signal(SIGUSR1, set_wrong);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
  int done = real_clock_gettime(clock, now);
  if (done == 0 && clock == CLOCK_REALTIME && wrong) now->tv_sec += ahead;
  return done;
}
