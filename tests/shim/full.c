/* An LD_PRELOAD library that simulates a full disk for one process.
 *
 * While the file SEALANE_FULL exists, no file grows: a write beyond its end fails with ENOSPC. Allocated space stays usable, so
 * a write before the end works. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

static const char *flag;
static ssize_t (*real_write)(int, const void *, size_t);
static ssize_t (*real_pwrite)(int, const void *, size_t, off_t);

__attribute__((constructor(101))) static void start(void) {
  flag = getenv("SEALANE_FULL");
  real_write = dlsym(RTLD_NEXT, "write");
  real_pwrite = dlsym(RTLD_NEXT, "pwrite");
}

static int grows(int fd, off_t end) {
  struct stat file;
  return fstat(fd, &file) == 0 && S_ISREG(file.st_mode) && end > file.st_size;
}

static int is_full(void) { return flag && access(flag, F_OK) == 0; }

ssize_t write(int fd, const void *bytes, size_t count) {
  if (is_full() && grows(fd, lseek(fd, 0, SEEK_CUR) + (off_t)count)) {
    errno = ENOSPC;
    return -1;
  }
  return real_write(fd, bytes, count);
}

ssize_t pwrite(int fd, const void *bytes, size_t count, off_t at) {
  if (is_full() && grows(fd, at + (off_t)count)) {
    errno = ENOSPC;
    return -1;
  }
  return real_pwrite(fd, bytes, count, at);
}

ssize_t pwrite64(int fd, const void *bytes, size_t count, off_t at) { return pwrite(fd, bytes, count, at); }
