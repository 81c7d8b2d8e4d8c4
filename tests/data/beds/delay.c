/* Usage: delay ROUND-TRIP-SECONDS BITS-PER-SECOND
 * Creates the TUN device "relay" and returns each packet to it with the delay of one link, which joins the address
 * that ends in .1 to all others. Prints a line when the device exists. */
#include "../guests/t.h"
#include <linux/if_tun.h>
#include <net/if.h>
#include <poll.h>
#include <sched.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>

/* A packet that would wait longer for the link is dropped. */
static const double BUFFER_SECONDS = 0.1;
/* The offset of the last byte of the destination address in an IPv4 header. */
enum { DESTINATION = 19 };

/* Ordered by arrival. */
static struct packet {
    struct packet *next;
    double arrival;
    ssize_t length;
    unsigned char data[];
} *queue;

static void receive(int device, double one_way, double per_byte) {
    static unsigned char data[1 << 16];
    static double busy_until[2];
    ssize_t length = read(device, data, sizeof data);
    CHECK(length > DESTINATION);
    double now = t_now(), *busy = &busy_until[data[DESTINATION] == 1];
    if (*busy > now + BUFFER_SECONDS)
        return;
    *busy = (*busy > now ? *busy : now) + length * per_byte;
    struct packet *packet = malloc(sizeof *packet + length), **place = &queue;
    while (*place && (*place)->arrival <= *busy + one_way)
        place = &(*place)->next;
    *packet = (struct packet){*place, *busy + one_way, length};
    memcpy(packet->data, data, length);
    *place = packet;
}

int main(int argc, char **argv) {
    EQ(argc, 3);
    double one_way = atof(argv[1]) / 2, per_byte = 8 / atof(argv[2]);
    int device = open("/dev/net/tun", O_RDWR);
    CHECK(device >= 0);
    struct ifreq request = {.ifr_name = "relay", .ifr_flags = IFF_TUN | IFF_NO_PI};
    EQ(ioctl(device, TUNSETIFF, &request), 0);
    prctl(PR_SET_TIMERSLACK, 1);
    if (sched_setscheduler(0, SCHED_RR, &(struct sched_param){1}))
        perror("the delay will grow under load: sched_setscheduler");
    EQ(write(1, "\n", 1), 1);
    for (;;) {
        double left = queue ? queue->arrival - t_now() : 1;
        if (left <= 0) {
            struct packet *first = queue;
            EQ(write(device, first->data, first->length), first->length);
            queue = first->next;
            free(first);
            continue;
        }
        struct timespec timeout = {left, (left - (time_t)left) * 1e9};
        if (ppoll(&(struct pollfd){device, POLLIN}, 1, &timeout, NULL) > 0)
            receive(device, one_way, per_byte);
    }
}
