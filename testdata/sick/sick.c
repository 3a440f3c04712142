// A library for LD_PRELOAD that makes a redis-server sick. Each fault lasts while a file exists in the working directory:
//
//   sick.fsync  fsync takes the number of milliseconds in the file
//   sick.clock  the wall clock is ahead by the number of seconds in the file
//   sick.full   writes to an AOF fail with ENOSPC
//   sick.fork   fork fails with ENOMEM
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

// fault returns the number in a file, or 0 if the file is missing.
static long fault(const char *name) {
	char text[32] = {0};
	int saved = errno, fd = open(name, O_RDONLY);
	long value = 0;
	if (fd >= 0) {
		value = read(fd, text, sizeof text - 1) > 0 ? atol(text) : 0;
		close(fd);
	}
	errno = saved;
	return value;
}

static int slowly(long call, int fd) {
	long ms = fault("sick.fsync");
	nanosleep(&(struct timespec){ms / 1000, ms % 1000 * 1000000}, NULL);
	return (int)syscall(call, fd);
}

int fsync(int fd) { return slowly(SYS_fsync, fd); }

int fdatasync(int fd) { return slowly(SYS_fdatasync, fd); }

int gettimeofday(struct timeval *restrict tv, void *restrict zone) {
	struct timespec now;
	(void)zone;
	clock_gettime(CLOCK_REALTIME, &now);
	*tv = (struct timeval){now.tv_sec + fault("sick.clock"), now.tv_nsec / 1000};
	return 0;
}

// The log is written through stdio, which does not call this function.
ssize_t write(int fd, const void *data, size_t size) {
	struct stat file;
	if (fstat(fd, &file) == 0 && S_ISREG(file.st_mode) && fault("sick.full")) {
		errno = ENOSPC;
		return -1;
	}
	return syscall(SYS_write, fd, data, size);
}

pid_t fork(void) {
	if (fault("sick.fork")) {
		errno = ENOMEM;
		return -1;
	}
	return ((pid_t (*)(void))dlsym(RTLD_NEXT, "fork"))();
}
