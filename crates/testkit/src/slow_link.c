// A program for `distance.rs`: creates the two tap devices that its first arguments name, and carries each
// Ethernet frame from one to the other after the microseconds of the third. It stands in for netem, which
// not every kernel has.
#define _GNU_SOURCE
#include <fcntl.h>
#include <linux/if.h>
#include <linux/if_tun.h>
#include <poll.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <time.h>
#include <unistd.h>

// A link with more frames in flight drops them, as a router does.
#define MAX_FRAMES 8192

static struct frame { int64_t due; int target; ssize_t length; char bytes[2048]; } frames[MAX_FRAMES];

static int64_t now_micros(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1000000 + time.tv_nsec / 1000;
}

static int create_tap(const char *name) {
    struct ifreq request = {.ifr_flags = IFF_TAP | IFF_NO_PI};
    strncpy(request.ifr_name, name, IFNAMSIZ - 1);
    int tap = open("/dev/net/tun", O_RDWR);
    if (tap < 0 || ioctl(tap, TUNSETIFF, &request)) {
        perror("slow_link.c");
        exit(1);
    }
    return tap;
}

int main(int count, char **arguments) {
    if (count != 4) return 2;
    struct pollfd taps[2] = {{create_tap(arguments[1]), POLLIN, 0}, {create_tap(arguments[2]), POLLIN, 0}};
    int64_t delay = atol(arguments[3]);
    puts("ready");
    fflush(stdout);
    for (uint64_t first = 0, end = 0;;) {
        for (; first < end && frames[first % MAX_FRAMES].due <= now_micros(); first++) {
            struct frame *frame = &frames[first % MAX_FRAMES];
            // A device that is down loses the frame.
            if (write(frame->target, frame->bytes, frame->length) < 0) continue;
        }
        int64_t wait = first < end ? frames[first % MAX_FRAMES].due - now_micros() : 1000000;
        if (poll(taps, 2, wait > 0 ? (wait + 999) / 1000 : 0) <= 0) continue;
        for (int side = 0; side < 2; side++) {
            if (!(taps[side].revents & POLLIN)) continue;
            struct frame *frame = &frames[end % MAX_FRAMES];
            frame->length = read(taps[side].fd, frame->bytes, sizeof frame->bytes);
            frame->due = now_micros() + delay;
            frame->target = taps[1 - side].fd;
            if (frame->length > 0 && end - first < MAX_FRAMES - 1) end++;
        }
    }
}
