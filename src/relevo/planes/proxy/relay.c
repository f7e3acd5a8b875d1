/*
 * The native relay of the proxy data plane: it copies data between connected pairs in its own epoll loop, as python_relay.py does.
 *
 * Python accepts, schedules and times out connections; see native_relay.py. Everything runs in the caller's thread. Sockets are
 * registered once, edge-triggered: a flow copies data until the kernel has no more, and an event is only a hint to try.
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
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#define CHUNK 32768 /* read size; two full chunks in a row indicate bulk transfer */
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
#define READABLE (EPOLLIN | EPOLLRDHUP | EPOLLPRI | EPOLLHUP | EPOLLERR)
#define UNCERTAIN (EPOLLPRI | EPOLLHUP | EPOLLERR) /* a short read may not be the last one */

/* The subject of a report: a descriptor that Python watches, or a pair in one of these states. */
enum state { EVENT, CONNECTING, CONNECTED, HALF_CLOSED, FAILED, ENDED };

struct report {
	int32_t descriptor; /* of a pair's client */
	uint8_t state;
	uint8_t needs_ack; /* the server needs the final handshake ACK immediately: see ``delay_acks`` */
	uint16_t detail; /* the mask of an EVENT, the errno of a pair that has FAILED */
	uint64_t up, down; /* bytes since the last report */
	double seen;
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
	uint8_t full_reads, writes, begun, eof, shut;
	uint64_t moved;
};

struct pair {
	struct flow up, down;
	double seen, connected_at;
	uint32_t client_mask; /* the client's events before the server was connected */
	uint64_t call; /* the last call that reported this pair, and the index of that report */
	int32_t report_index;
	uint8_t connected, used, watched, was_full, eager, delays_acks;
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

/* -- one direction: each function returns -1 when a side has failed ------------------------------------------------ */

static int keep(struct flow *flow, const char *data, size_t size)
{
	flow->pending = malloc(size);
	if (!flow->pending)
		return -1;
	memcpy(flow->pending, data, size);
	flow->from = 0;
	flow->until = size;
	return 0;
}

/* Write pending data to the sink; return 1 when nothing is left, 0 when the sink is full. */
static int flush(struct flow *flow)
{
	while (flow->pending) {
		ssize_t sent = RETRY(send(flow->sink, flow->pending + flow->from, flow->until - flow->from, MSG_NOSIGNAL));
		if (sent < 0)
			return errno == EAGAIN ? 0 : -1;
		flow->from += sent;
		if (flow->from == flow->until) {
			free(flow->pending);
			flow->pending = NULL;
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

/* Forward the EOF of a flow that has delivered all its data. */
static int finish(struct loop *loop, struct pair *pair, struct flow *flow)
{
	if (flow->shut)
		return 0;
	flow->shut = 1;
	if (pair->up.shut && pair->down.shut)
		return 0;
	if (pair->eager)
		report(loop, pair, HALF_CLOSED);
	return shutdown(flow->sink, SHUT_WR);
}

/* Forward the source's data. ``mask`` has its events, which show whether EOF follows and whether a short read is the last. */
static int pump(struct loop *loop, struct pair *pair, struct flow *flow, uint32_t mask)
{
	int flushed = flush(flow);
	if (flushed <= 0)
		return flushed;
	for (int round = 0; !flow->eof; round++) {
		if (round == ROUNDS) /* modifying the registration raises the event again if data is left */
			return watch(loop, EPOLL_CTL_MOD, flow->source, EDGES);
		int piped = flow->pipe[0] >= 0;
		ssize_t size = piped ? RETRY(splice(flow->source, NULL, flow->pipe[1], NULL, SPLICE_SIZE, SPLICE_F_MOVE | SPLICE_F_NONBLOCK))
				     : RETRY(recv(flow->source, loop->buffer, CHUNK, 0));
		if (size < 0)
			return errno == EAGAIN ? 0 : -1;
		flow->eof = size == 0;
		flow->begun |= size > 0;
		flow->moved += size;
		if (piped) {
			flow->piped += size;
			flushed = flush(flow);
			if (flushed <= 0)
				return flushed;
			continue;
		}
		if (!size)
			break;
		if (size < CHUNK && !(mask & UNCERTAIN))
			flow->eof = !!(mask & EPOLLRDHUP); /* all data before the EOF has been read */
		int more = flow->eof ? MSG_MORE : 0; /* send the FIN in the same packet as the data */
		ssize_t sent = RETRY(send(flow->sink, loop->buffer, size, MSG_NOSIGNAL | more));
		if (sent < 0 && errno != EAGAIN)
			return -1;
		if (sent < size)
			return keep(flow, loop->buffer + (sent < 0 ? 0 : sent), size - (sent < 0 ? 0 : sent));
		if (flow->writes < 2 && ++flow->writes == 2) /* from here on, Nagle's algorithm would delay small messages */
			setsockopt(flow->sink, IPPROTO_TCP, TCP_NODELAY, &(int){ 1 }, sizeof(int));
		if (size < CHUNK) {
			flow->full_reads = 0;
			if (!(mask & UNCERTAIN) && !flow->eof)
				return 0;
		} else if (++flow->full_reads == 2) {
			take_pipe(loop, flow);
			flow->full_reads = 0;
		}
	}
	return finish(loop, pair, flow);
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
	report(loop, pair, ENDED);
	leave_server(loop, pair);
	loop->pairs[client] = NULL;
	close(client);
	drop(loop, &pair->up);
	drop(loop, &pair->down);
	free(pair);
}

static enum state state_of(const struct pair *pair)
{
	return pair->up.shut || pair->down.shut ? HALF_CLOSED : pair->connected ? CONNECTED : CONNECTING;
}

static int blocked(const struct flow *flow)
{
	return flow->pending || flow->piped;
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

/* Handle an event of one side; return whether Python has to act at once. */
static int on_event(struct loop *loop, struct pair *pair, int descriptor, uint32_t mask)
{
	int is_client = descriptor == pair->up.source;
	struct flow *from = is_client ? &pair->up : &pair->down, *to = is_client ? &pair->down : &pair->up;
	int failed = 0, had_response = pair->down.begun;
	if (!pair->connected) {
		if (is_client) {
			pair->client_mask |= mask;
			return 0;
		}
		if (mask & (EPOLLERR | EPOLLHUP)) {
			leave_server(loop, pair);
			report(loop, pair, FAILED);
			return 1;
		}
		if (!(mask & EPOLLOUT))
			return 0;
		pair->connected = 1;
		pair->connected_at = pair->seen;
		if (pair->client_mask & READABLE || blocked(to)) /* data and EOF that the client sent in the meantime */
			failed = pump(loop, pair, to, pair->client_mask);
	}
	if (!failed && mask & READABLE)
		failed = pump(loop, pair, from, mask);
	if (!failed && mask & EPOLLOUT && blocked(to))
		failed = pump(loop, pair, to, UNCERTAIN);
	if (!failed && blocked(&pair->down) && !pair->was_full) { /* only now is EPOLLOUT on the client needed */
		pair->was_full = 1;
		failed = watch(loop, EPOLL_CTL_MOD, pair->down.sink, EDGES);
	}
	if (pair->down.begun && !had_response)
		on_first_response(loop, pair);
	if (failed || (pair->up.shut && pair->down.shut))
		end(loop, pair, failed);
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
