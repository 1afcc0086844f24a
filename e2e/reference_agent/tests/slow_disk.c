/* Preloaded into a process, makes each of its durable writes take SLOW_DISK_MS. */
#include <stdlib.h>
#include <unistd.h>

int fsync(int file) {
    usleep(1000 * atoi(getenv("SLOW_DISK_MS")));
    return fdatasync(file);
}
