/* Message passing between processes under mosrun: see direct_communication(7). */
#ifndef MOSIX_H
#define MOSIX_H

#include <errno.h>
#include <fcntl.h>

/* Mailbox flags: the third argument of open("/proc/mosix/mybox", O_CREAT, flags). */
#define MBOX_SAME_GROUP 1
#define MBOX_ALL_USERS 2
#define MBOX_OTHER_HOMES 4
#define MBOX_NO_DELAY 8
#define MBOX_SIGNAL 16
#define MBOX_NO_TRUNCATION 32
#define MBOX_EMPTY_ENDS 64

/* Message filter, for SIOCINTERESTED. */
struct interested {
	unsigned char conditions; /* bitwise OR of the conditions defined below */
	unsigned char testlen;    /* length of the pattern, 1 to 8 */
	int pid;                  /* sender's PID */
	unsigned int home;        /* sender's home node; 0 means the receiver's */
	int minlen;
	int maxlen;
	int testoffset; /* offset of the pattern in the message */
	unsigned char testdata[8];
	int msgno;     /* position in the mailbox, counting from 1 */
	int msgoffset; /* offset at which to start reading */
};

#define INTERESTED_IN_PID 1
#define INTERESTED_IN_HOME 2
#define INTERESTED_IN_MINLEN 4
#define INTERESTED_IN_MAXLEN 8
#define INTERESTED_IN_PATTERN 16
#define INTERESTED_IN_MESSAGENO 32
#define INTERESTED_IN_OFFSET 64
#define PREVENT_REMOVAL 128

/* Array of filters, for SIOCSTOREINTERESTS. */
struct interests {
	long number;
	struct interested *filters;
};

#define SIOCINTERESTED 0x8985
#define SIOCSTOREINTERESTS 0x8986
#define SIOCWHICH 0x8987

/* Returns the IP address from /proc/self/sender_home or /proc/self/sender_location. */
static inline unsigned int GET_IP(const char *file_name)
{
	int ip = open(file_name, 0);
	return (unsigned int)(ip == -1 && errno > 255 ? -errno : ip);
}

#endif
