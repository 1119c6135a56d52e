// A library for LD_PRELOAD that holds up the syncs of a process while somebody has locked the file in $DISK_LOCK.
#include <fcntl.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/syscall.h>
#include <unistd.h>

int fsync(int file) {
    int lock = open(getenv("DISK_LOCK"), O_RDONLY | O_CLOEXEC);
    if (lock >= 0) {
        flock(lock, LOCK_SH);
        close(lock);
    }
    return syscall(SYS_fsync, file);
}

int fdatasync(int file) { return fsync(file); }
