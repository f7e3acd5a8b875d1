/*
 * The native relay of the proxy data plane: it copies data between connected pairs in its own epoll loop, as python_relay.py does.
 *
 * Python accepts, schedules and times out connections; see native_relay.py. Everything runs in the caller's thread. Sockets are
 * registered once, edge-triggered: a flow records the events of its source, and keeps them until it has read the data.
 * relevo_wait opens no descriptors except pipes, which are not in the epoll set, so a stale event cannot reach a recycled
 * descriptor.
 *
 * The libc functions used here exist in every Linux libc and are unversioned, so the process already has them.
 */
#define _GNU_SOURCE
#include <endian.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#define CHUNK 65536 /* read size; a full chunk indicates bulk transfer */
#define SPLICE_SIZE (1 << 20)
#define ROUNDS 16 /* chunks that one flow copies before other connections are served */
#define MAX_PIPES 256 /* idle pipes kept for reuse */
#define BATCH 256 /* maximum events per batch */
#define BUSY_S 0.1 /* return to Python after this long, so that it can handle signals */
#define LATE_S 0.1 /* half of the time for which the kernel delays an ACK */
#define REPORTS 1024
#define CLIENTS 64

#ifndef IP_LOCAL_PORT_RANGE
#define IP_LOCAL_PORT_RANGE 51
#endif

#define EDGES (EPOLLIN | EPOLLOUT | EPOLLRDHUP | EPOLLPRI | EPOLLET)
#define SOURCE_EVENTS (EPOLLIN | EPOLLRDHUP | EPOLLPRI)

/* The subject of a report: a descriptor that Python watches, or a pair in one of these states. */
enum state { EVENT, CONNECTING, CONNECTED, HALF_CLOSED, LINGERING, FAILED, ENDED };

/* The values of ``EndReason`` that a pair determines itself. */
enum end_reason { CLOSED, CLIENT_RESET, SERVER_RESET };

struct report {
	int32_t descriptor; /* of a pair's client */
	uint8_t state;
	uint8_t needs_ack; /* the server needs the final handshake ACK immediately: see ``delay_acks`` */
	uint16_t detail; /* the mask of an EVENT, the errno of a pair that has FAILED, or whether its server has ENDED it without data */
	uint64_t up, down; /* bytes since the last report */
	double seen;
	uint64_t end_reason, total_up, total_down; /* of a pair that has ENDED */
};

struct client {
	int32_t descriptor;
	uint32_t port;
	uint64_t high, low; /* its address as a number */
};

union address {
	struct sockaddr any;
	struct sockaddr_in v4;
	struct sockaddr_in6 v6;
};

/* A request to connect a client, with the preface that its server receives before the first byte. */
struct connect_request {
	int32_t client;
	union address address;
	uint8_t delays_acks;
	uint8_t eager; /* report a half-close immediately, as the next pick depends on it; otherwise at a review or the end */
	uint8_t length;
	char preface[109];
};

/* One direction. Data that the sink has not accepted yet is in ``pending``, or in the pipe. */
struct flow {
	int source, sink, pipe[2];
	char *pending;
	uint32_t from, until, piped;
	uint32_t events; /* the SOURCE_EVENTS that still apply; EPOLLRDHUP means that nothing more will arrive */
	uint8_t urgent; /* ``pending`` is an urgent byte */
	uint8_t failed; /* the source has had an error; the data that it received before can still be read */
	uint8_t eof; /* the source has been read to its end, which is a FIN or an error */
	uint8_t shut; /* the FIN has been forwarded */
	uint8_t writes, begun;
	uint64_t moved, total;
};

struct pair {
	struct flow up, down;
	double seen, connected_at;
	uint64_t call; /* the last call that reported this pair, and the index of that report */
	int32_t report_index;
	uint8_t connected, used, watched, was_full, eager, delays_acks, lingering, end_reason;
	uint8_t client_has_ended, server_ended_first;
};

struct loop {
	int32_t epoll, count, size, idle, no_port_range;
	uint64_t call;
	struct report *reports; /* owned by the caller, REPORTS entries */
	struct client *clients; /* owned by the caller, CLIENTS entries */
	struct pair **pairs; /* by descriptor */
	int pipes[MAX_PIPES][2];
	char buffer[CHUNK];
};

#define RETRY(call) ({ ssize_t result_; do result_ = (call); while (result_ < 0 && errno == EINTR); result_; })

static double clock_s(void)
{
	struct timespec now;
	clock_gettime(CLOCK_MONOTONIC, &now);
	return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

static struct pair *pair_of(struct loop *loop, int descriptor)
{
	return descriptor >= 0 && descriptor < loop->size ? loop->pairs[descriptor] : NULL;
}

static int remember(struct loop *loop, int descriptor, struct pair *pair)
{
	if (descriptor >= loop->size) {
		int size = (descriptor | 255) * 2;
		struct pair **grown = realloc(loop->pairs, (size_t)size * sizeof *grown);
		if (!grown)
			return -ENOMEM;
		memset(grown + loop->size, 0, (size_t)(size - loop->size) * sizeof *grown);
		loop->pairs = grown;
		loop->size = size;
	}
	loop->pairs[descriptor] = pair;
	return 0;
}

static int watch(struct loop *loop, int operation, int descriptor, uint32_t mask)
{
	return epoll_ctl(loop->epoll, operation, descriptor, &(struct epoll_event){ .events = mask, .data.fd = descriptor });
}

static enum state state_of(const struct pair *pair)
{
	if (pair->lingering)
		return LINGERING;
	return pair->up.shut || pair->down.shut ? HALF_CLOSED : pair->connected ? CONNECTED : CONNECTING;
}

/* Update the report of a pair. Each call from Python produces at most one report per pair. */
static struct report *report(struct loop *loop, struct pair *pair, enum state state)
{
	if (pair->call != loop->call) {
		pair->call = loop->call;
		pair->report_index = loop->count++;
		loop->reports[pair->report_index] = (struct report){ .descriptor = pair->up.source };
	}
	struct report *made = &loop->reports[pair->report_index];
	made->state = state;
	made->up += pair->up.moved;
	made->down += pair->down.moved;
	made->seen = pair->seen;
	pair->up.moved = pair->down.moved = 0;
	pair->used = 0;
	return made;
}

/* -- one direction: each function returns -1 when the sink has failed ---------------------------------------------- */

/* Handle an error of this process, after which neither side can be served. */
static int fail_both(struct flow *flow)
{
	flow->failed = 1;
	return -1;
}

/* Have epoll report the source's events again if any still apply. */
static int rearm(struct loop *loop, struct flow *flow)
{
	return watch(loop, EPOLL_CTL_MOD, flow->source, EDGES) ? fail_both(flow) : 0;
}

static int keep(struct flow *flow, const char *data, size_t size)
{
	flow->pending = malloc(size);
	if (!flow->pending)
		return fail_both(flow);
	memcpy(flow->pending, data, size);
	flow->from = 0;
	flow->until = size;
	return 0;
}

/* Write pending data to the sink; return 1 when nothing is left, 0 when the sink is full. */
static int flush(struct flow *flow)
{
	while (flow->pending) {
		int flags = MSG_NOSIGNAL | (flow->urgent ? MSG_OOB : 0);
		ssize_t sent = RETRY(send(flow->sink, flow->pending + flow->from, flow->until - flow->from, flags));
		if (sent < 0)
			return errno == EAGAIN ? 0 : -1;
		flow->from += sent;
		if (flow->from == flow->until) {
			free(flow->pending);
			flow->pending = NULL;
			flow->urgent = 0;
		}
	}
	while (flow->piped) {
		ssize_t moved = RETRY(splice(flow->pipe[0], NULL, flow->sink, NULL, flow->piped, SPLICE_F_MOVE | SPLICE_F_NONBLOCK));
		if (moved <= 0)
			return moved < 0 && errno == EAGAIN ? 0 : -1;
		flow->piped -= moved;
	}
	return 1;
}

/* If no descriptors are free for a pipe, the flow continues to copy. */
static void take_pipe(struct loop *loop, struct flow *flow)
{
	if (loop->idle) {
		loop->idle--;
		memcpy(flow->pipe, loop->pipes[loop->idle], sizeof flow->pipe);
	} else if (pipe2(flow->pipe, O_NONBLOCK | O_CLOEXEC) == 0) {
		fcntl(flow->pipe[0], F_SETPIPE_SZ, SPLICE_SIZE); /* a smaller one works too */
	} else {
		flow->pipe[0] = -1;
	}
}

/*
 * Whether a failed socket received a FIN before its error. Only one system call reports the error, and a read then returns 0 in
 * both cases. TCP_INQ counts a FIN as one unread byte (tcp_inq_hint()).
 */
static int received_fin(int descriptor)
{
	union {
		struct cmsghdr header;
		char space[CMSG_SPACE(sizeof(int))];
	} control = { 0 };
	char byte;
	int unread;
	struct msghdr message = {
		.msg_iov = &(struct iovec){ &byte, 1 }, .msg_iovlen = 1, .msg_control = &control, .msg_controllen = sizeof control
	};
	if (setsockopt(descriptor, IPPROTO_TCP, TCP_INQ, &(int){ 1 }, sizeof(int)) || recvmsg(descriptor, &message, 0))
		return 0;
	memcpy(&unread, CMSG_DATA(&control.header), sizeof unread);
	return unread == 1;
}

/* Forward the FIN of a flow that has delivered all its data. A stream that ended with an error gets none. */
static int finish(struct loop *loop, struct pair *pair, struct flow *flow)
{
	if (flow->shut || (flow->failed && !received_fin(flow->source)))
		return 0;
	flow->shut = 1;
	if (pair->up.shut && pair->down.shut)
		return 0;
	if (pair->eager)
		report(loop, pair, state_of(pair));
	return shutdown(flow->sink, SHUT_WR);
}

/* Account for the result of a read from the source; return whether it has read data. */
static int has_read(struct flow *flow, ssize_t size)
{
	if (size > 0) {
		flow->begun = 1;
		flow->moved += size;
		flow->total += size;
		if (flow->writes < 2 && ++flow->writes == 2) /* from here on, Nagle's algorithm would delay small messages */
			setsockopt(flow->sink, IPPROTO_TCP, TCP_NODELAY, &(int){ 1 }, sizeof(int));
		return 1;
	}
	if (size < 0 && errno == EAGAIN) {
		flow->events &= ~EPOLLIN;
		return 0;
	}
	flow->failed |= size < 0;
	flow->eof = !!(flow->events & EPOLLRDHUP); /* without that event, splice may have stopped at an unreported urgent byte */
	flow->events = 0;
	return 0;
}

/*
 * Read one chunk and send it. A read stops before an urgent byte, but a read that starts at one loses its mark. Each read therefore
 * needs a new event, which shows whether such a byte has arrived.
 */
static int copy(struct loop *loop, struct flow *flow)
{
	ssize_t size = RETRY(recv(flow->source, loop->buffer, CHUNK, 0));
	if (!has_read(flow, size))
		return 0;
	if (size == CHUNK)
		take_pipe(loop, flow); /* splice never reads an urgent byte */
	int emptied = size < CHUNK && !(flow->events & EPOLLPRI);
	if (flow->events & EPOLLRDHUP) {
		flow->eof = emptied;
	} else if (flow->pipe[0] < 0) {
		flow->events &= ~EPOLLIN;
		if (!emptied && rearm(loop, flow))
			return -1;
	}
	int more = flow->eof && !flow->failed ? MSG_MORE : 0; /* send the FIN in the same packet as the data */
	ssize_t sent = RETRY(send(flow->sink, loop->buffer, size, MSG_NOSIGNAL | more));
	if (sent < 0 && errno != EAGAIN)
		return -1;
	if (sent < 0)
		sent = 0;
	return sent < size ? keep(flow, loop->buffer + sent, size - sent) : 0;
}

/* Read the urgent byte at the head of the source, which ``flush`` then sends as urgent data. */
static int take_urgent_byte(struct loop *loop, struct flow *flow)
{
	if (!has_read(flow, RETRY(recv(flow->source, loop->buffer, 1, 0))))
		return 0;
	flow->urgent = 1;
	flow->events &= EPOLLRDHUP;
	return keep(flow, loop->buffer, 1) || rearm(loop, flow) ? -1 : 0;
}

static int blocked(const struct flow *flow)
{
	return flow->pending || flow->piped;
}

/* Forward the source's data until its events are used up or the sink is full. */
static int pump(struct loop *loop, struct pair *pair, struct flow *flow)
{
	for (int round = 0;; round++) {
		int flushed = flush(flow), at_mark = 0;
		if (flushed <= 0)
			return flushed;
		if (flow->eof)
			return finish(loop, pair, flow);
		if (flow->events & EPOLLPRI && ioctl(flow->source, SIOCATMARK, &at_mark))
			return fail_both(flow);
		if (!at_mark && !(flow->events & (EPOLLIN | EPOLLRDHUP)))
			return 0;
		if (round == ROUNDS)
			return rearm(loop, flow);
		if (at_mark) {
			if (take_urgent_byte(loop, flow))
				return -1;
		} else if (flow->pipe[0] >= 0) {
			ssize_t size = RETRY(splice(flow->source, NULL, flow->pipe[1], NULL, SPLICE_SIZE, SPLICE_F_MOVE | SPLICE_F_NONBLOCK));
			if (has_read(flow, size))
				flow->piped = size;
		} else if (copy(loop, flow)) {
			return -1;
		} else if (blocked(flow)) {
			return 0;
		}
	}
}

/* Read and discard the data for a failed sink. A peer that is blocked in a send would otherwise never read what is left for it. */
static void discard(struct loop *loop, struct flow *flow)
{
	for (int round = 0; round < ROUNDS; round++) {
		ssize_t size = RETRY(recv(flow->source, loop->buffer, CHUNK, MSG_TRUNC));
		if (size <= 0) {
			flow->failed |= size < 0 && errno != EAGAIN;
			return;
		}
	}
	rearm(loop, flow);
}

/* -- pairs --------------------------------------------------------------------------------------------------------- */

static void drop(struct loop *loop, struct flow *flow)
{
	if (flow->pipe[0] >= 0 && !flow->piped && loop->idle < MAX_PIPES) {
		memcpy(loop->pipes[loop->idle++], flow->pipe, sizeof flow->pipe);
	} else if (flow->pipe[0] >= 0) {
		close(flow->pipe[0]);
		close(flow->pipe[1]);
	}
	free(flow->pending);
}

static void leave_server(struct loop *loop, struct pair *pair)
{
	if (pair->up.sink >= 0) {
		loop->pairs[pair->up.sink] = NULL;
		close(pair->up.sink);
	}
	pair->up.sink = pair->down.source = -1;
	free(pair->up.pending);
	pair->up.pending = NULL;
	pair->down.events = pair->down.failed = 0;
}

/* Make close(2) reset the connection. */
static void reset(int descriptor)
{
	struct linger now = { 1, 0 };
	setsockopt(descriptor, SOL_SOCKET, SO_LINGER, &now, sizeof now);
}

static void end(struct loop *loop, struct pair *pair, int failed)
{
	int client = pair->up.source;
	if (failed) {
		reset(client);
		reset(pair->up.sink); /* may be -1 */
	}
	struct report *last = report(loop, pair, ENDED);
	last->detail = pair->server_ended_first && !pair->down.begun;
	last->end_reason = pair->end_reason;
	last->total_up = pair->up.total;
	last->total_down = pair->down.total;
	leave_server(loop, pair);
	loop->pairs[client] = NULL;
	close(client);
	drop(loop, &pair->up);
	drop(loop, &pair->down);
	free(pair);
}

/* Whether a pair with a failed side has nothing left to deliver. A reset would discard data that is not acknowledged yet. */
static int delivered(const struct pair *pair)
{
	const struct flow *flow = pair->up.failed ? &pair->up : &pair->down;
	int unacknowledged = 0;
	if (pair->up.failed && pair->down.failed)
		return 1;
	if (!flow->eof || blocked(flow))
		return 0;
	ioctl(flow->sink, TIOCOUTQ, &unacknowledged);
	return !unacknowledged;
}

/* Reset a pair with a failed side once its data is delivered. No event reports the last ACK, so Python polls for it. */
static int linger(struct loop *loop, struct pair *pair)
{
	if (!pair->lingering)
		pair->end_reason = pair->up.failed ? CLIENT_RESET : SERVER_RESET;
	if (pair->up.failed != pair->down.failed)
		discard(loop, pair->up.failed ? &pair->down : &pair->up);
	if (delivered(pair)) {
		end(loop, pair, 1);
		return 0;
	}
	if (pair->lingering)
		return 0;
	pair->lingering = 1;
	report(loop, pair, LINGERING);
	return 1;
}

/*
 * A socket with delayed ACKs holds back the final ACK of the handshake until the first data, or for 200 ms
 * (tcp_rcv_synsent_state_process()). That saves one of the sixteen packets of a short connection, and a wake-up on the server.
 */
static void delay_acks(struct pair *pair, int delays)
{
	setsockopt(pair->up.sink, IPPROTO_TCP, TCP_QUICKACK, &(int){ !delays }, sizeof(int));
	pair->delays_acks = delays;
}

/* Whether a server kept its window closed, as a SYN proxy does until it receives a bare final ACK. */
static int had_no_window(int server)
{
	struct tcp_info info = { 0 };
	getsockopt(server, IPPROTO_TCP, TCP_INFO, &info, &(socklen_t){ sizeof info });
	return info.tcpi_rwnd_limited > LATE_S * 1e6;
}

/* Determine from a server's first bytes whether it needs the final ACK immediately. */
static void on_first_response(struct loop *loop, struct pair *pair)
{
	int late = pair->delays_acks && pair->seen - pair->connected_at > LATE_S;
	if (!pair->up.begun || (late && had_no_window(pair->up.sink)))
		report(loop, pair, state_of(pair))->needs_ack = 1;
	if (pair->delays_acks && !pair->down.eof) /* with Nagle's algorithm, the rest of its response may wait for an ACK */
		delay_acks(pair, 0);
}

/* Record the events of a flow's source. */
static void record(struct flow *flow, uint32_t mask)
{
	if (mask & ~flow->events & EPOLLPRI) /* a client's socket has inherited this option; for a server it is set only on demand */
		setsockopt(flow->source, SOL_SOCKET, SO_OOBINLINE, &(int){ 1 }, sizeof(int));
	flow->events |= mask & SOURCE_EVENTS;
	flow->failed |= !!(mask & EPOLLERR);
}

/* Pump a flow unless its sink, which is the source of ``reverse``, has failed. */
static void forward(struct loop *loop, struct pair *pair, struct flow *flow, struct flow *reverse)
{
	if (!reverse->failed && pump(loop, pair, flow))
		reverse->failed = 1;
}

/* Handle an event of one side, which ``record`` has seen; return whether Python has to act at once. */
static int on_event(struct loop *loop, struct pair *pair, int descriptor, uint32_t mask)
{
	int is_client = descriptor == pair->up.source;
	struct flow *from = is_client ? &pair->up : &pair->down, *to = is_client ? &pair->down : &pair->up;
	int had_response = pair->down.begun;
	if (is_client && mask & EPOLLRDHUP)
		pair->client_has_ended = 1;
	if (!pair->connected) {
		if (is_client)
			return 0;
		/* A server that has sent something before its reset has accepted the connection. */
		if (mask & (EPOLLERR | EPOLLHUP) && recv(descriptor, loop->buffer, 1, MSG_PEEK) < 0) {
			leave_server(loop, pair);
			report(loop, pair, FAILED);
			return 1;
		}
		if (!(mask & EPOLLOUT))
			return 0;
		pair->connected = 1;
		pair->connected_at = pair->seen;
		forward(loop, pair, to, from); /* the preface, and what the client sent in the meantime */
	}
	if (mask & EPOLLRDHUP && !pair->client_has_ended)
		pair->server_ended_first = 1;
	if (mask & SOURCE_EVENTS)
		forward(loop, pair, from, to);
	if (mask & EPOLLOUT && blocked(to))
		forward(loop, pair, to, from);
	if (blocked(&pair->down) && !pair->was_full) { /* only now is EPOLLOUT on the client needed */
		pair->was_full = 1;
		pair->down.failed |= !!rearm(loop, &pair->up);
	}
	if (pair->down.begun && !had_response)
		on_first_response(loop, pair);
	if (pair->up.shut && pair->down.shut)
		end(loop, pair, 0);
	else if (pair->up.failed || pair->down.failed)
		return linger(loop, pair);
	return 0;
}

/* -- entry points for Python --------------------------------------------------------------------------------------- */

struct loop *relevo_open(int epoll, struct report *reports, struct client *clients)
{
	struct loop *loop = calloc(1, sizeof *loop);
	if (loop) {
		loop->epoll = epoll;
		loop->reports = reports;
		loop->clients = clients;
	}
	return loop;
}

/* Copy data for up to ``limit_s``, or until Python has to act; return the number of reports. ``now`` is the caller's time. */
int relevo_wait(struct loop *loop, double now, double limit_s)
{
	double begun = clock_s(), passed = 0;
	struct epoll_event events[BATCH];
	int count, urgent = 0;
	loop->call++;
	loop->count = 0;
	do {
		count = epoll_wait(loop->epoll, events, BATCH, (int)((limit_s - passed) * 1000 + 0.999));
		passed = clock_s() - begun;
		if (count < 0)
			break; /* a signal: Python handles it */
		for (int i = 0; i < count; i++) { /* before any read, which would make a later event of the batch out of date */
			struct pair *pair = pair_of(loop, events[i].data.fd);
			if (pair)
				record(events[i].data.fd == pair->up.source ? &pair->up : &pair->down, events[i].events);
		}
		for (int i = 0; i < count; i++) {
			int descriptor = events[i].data.fd;
			struct pair *pair = pair_of(loop, descriptor);
			if (pair) {
				pair->seen = now + passed;
				pair->used = 1;
				urgent |= on_event(loop, pair, descriptor, events[i].events);
			} else {
				loop->reports[loop->count++] = (struct report){ .descriptor = descriptor, .detail = events[i].events };
				urgent = 1;
			}
		}
	} while (!urgent && passed < limit_s && (!count || passed < BUSY_S) && loop->count <= REPORTS - BATCH);
	return loop->count;
}

/* Report open pairs that were used since their last report, from ``*next`` on, which becomes -1 after the last one. */
int relevo_review(struct loop *loop, int *next)
{
	int descriptor = *next;
	loop->call++;
	loop->count = 0;
	for (; descriptor < loop->size && loop->count < REPORTS; descriptor++) {
		struct pair *pair = loop->pairs[descriptor];
		if (pair && pair->used && pair->up.source == descriptor)
			report(loop, pair, state_of(pair));
	}
	*next = descriptor < loop->size ? descriptor : -1;
	return loop->count;
}

/* Accept up to ``limit`` clients; return their number, or a negative error number when there is none. */
int relevo_accept(struct loop *loop, int listener, int limit)
{
	int count = 0;
	while (count < limit && count < CLIENTS) {
		union address address;
		socklen_t size = sizeof address;
		int descriptor = accept4(listener, &address.any, &size, SOCK_NONBLOCK | SOCK_CLOEXEC);
		if (descriptor < 0)
			return count ? count : -errno;
		uint64_t words[2] = { 0, htobe64(ntohl(address.v4.sin_addr.s_addr)) };
		if (address.any.sa_family == AF_INET6)
			memcpy(words, &address.v6.sin6_addr, sizeof words);
		uint16_t port = ntohs(address.v4.sin_port); /* at the same offset for IPv4 and IPv6 */
		loop->clients[count++] = (struct client){ descriptor, port, be64toh(words[0]), be64toh(words[1]) };
	}
	return count;
}

/* Start connecting a client to a server; return 0, or the error number. */
static int begin(struct loop *loop, struct pair *pair, const struct connect_request *order)
{
	int client = order->client, server = socket(order->address.any.sa_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
	if (server < 0)
		return errno;
	if (remember(loop, server, pair)) {
		close(server);
		return ENOMEM;
	}
	pair->up.sink = pair->down.source = server;
	if (order->length && keep(&pair->up, order->preface, order->length))
		return ENOMEM;
	/*
	 * The kernel tries all even ports before any odd one, which takes milliseconds once half are used. Since Linux 6.8 it does not
	 * for a socket with its own port range (__inet_hash_connect()). This range is clamped to the host's.
	 */
	if (!loop->no_port_range && setsockopt(server, IPPROTO_IP, IP_LOCAL_PORT_RANGE, &(uint32_t){ 65535u << 16 }, sizeof(uint32_t)))
		loop->no_port_range = errno == ENOPROTOOPT; /* before Linux 6.3 */
	pair->eager = order->eager;
	pair->delays_acks = 0;
	if (order->delays_acks)
		delay_acks(pair, 1);
	if (connect(server, &order->address.any, sizeof order->address) && errno != EINPROGRESS)
		return errno;
	if (watch(loop, EPOLL_CTL_ADD, server, EDGES) || (!pair->watched && watch(loop, EPOLL_CTL_ADD, client, EDGES & ~EPOLLOUT)))
		return errno;
	pair->watched = 1;
	return 0;
}

/* Start connecting up to REPORTS clients to servers; return the number of reports, one for each immediate failure. */
int relevo_connect(struct loop *loop, const struct connect_request *orders, int count)
{
	uint8_t no_port[REPORTS] = { 0 };
	loop->call++;
	loop->count = 0;
	for (int i = 0; i < count; i++) {
		const struct connect_request *order = &orders[i];
		struct pair *pair = pair_of(loop, order->client);
		if (!pair) {
			pair = calloc(1, sizeof *pair);
			if (!pair || remember(loop, order->client, pair)) {
				free(pair);
				loop->reports[loop->count++] = (struct report){ .descriptor = order->client, .state = FAILED, .detail = ENOMEM };
				continue;
			}
			pair->up.source = pair->down.sink = order->client;
			pair->up.sink = pair->down.source = pair->up.pipe[0] = pair->down.pipe[0] = -1;
		}
		int error = no_port[i] ? EADDRNOTAVAIL : begin(loop, pair, order);
		if (!error)
			continue;
		leave_server(loop, pair);
		report(loop, pair, FAILED)->detail = error;
		if (error == EADDRNOTAVAIL && !no_port[i]) /* the kernel takes milliseconds to detect this, so skip the repeats */
			for (int next = i + 1; next < count; next++)
				no_port[next] |= !memcmp(&orders[next].address, &order->address, sizeof order->address);
	}
	return loop->count;
}

/* Return the descriptor of a connected client's server. */
int relevo_server(struct loop *loop, int client)
{
	return loop->pairs[client]->up.sink;
}

/* Return whether a client's pair, which is LINGERING, has nothing left to deliver. */
int relevo_delivered(struct loop *loop, int client)
{
	return delivered(loop->pairs[client]);
}

/* Abandon the attempt to connect a client. */
void relevo_disconnect(struct loop *loop, int client)
{
	struct pair *pair = pair_of(loop, client);
	if (pair)
		leave_server(loop, pair);
}

/* Reset a client and its server; return 1 if there was a pair, whose report is the first. */
int relevo_reset(struct loop *loop, int client)
{
	struct pair *pair = pair_of(loop, client);
	loop->call++;
	loop->count = 0;
	if (pair) {
		end(loop, pair, 1);
	} else {
		reset(client);
		close(client);
	}
	return loop->count;
}

void relevo_close(struct loop *loop)
{
	while (loop->idle) {
		loop->idle--;
		close(loop->pipes[loop->idle][0]);
		close(loop->pipes[loop->idle][1]);
	}
	free(loop->pairs);
	free(loop);
}
