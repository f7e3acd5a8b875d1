/*
 * Makes the installed keepalived dump its parsed configuration for many files: LD_PRELOAD=dump.so keepalived -t -f FILE
 *
 * keepalived dumps its configuration only as a daemon, which runs scripts, needs IPVS, and takes 1.5 s. `-t` parses and completes
 * the configuration in the same way, and the executable exports the dump functions.
 */
#define _GNU_SOURCE
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <sys/wait.h>
#include <unistd.h>

#define LIMIT_S 5 /* some files make the parser loop forever */

extern unsigned long debug; /* keepalived's options, one bit each */
extern void *check_data, *vrrp_data;
void dump_data_check(FILE *);
void dump_data_vrrp(FILE *);

/* Forks a child that continues into main() for each input byte. Library loading dominates a run, and so happens only once. */
__attribute__((constructor)) static void serve(void)
{
	char request;
	int status;

	/*
	 * With -t, keepalived looks up a script as the script's user, then concludes that its parent has died and kills itself.
	 */
	signal(SIGTERM, SIG_IGN);
	while (read(STDIN_FILENO, &request, 1) == 1) {
		pid_t child = fork();
		if (child == 0) {
			alarm(LIMIT_S);
			return;
		}
		if (child < 0 || waitpid(child, &status, 0) < 0)
			_exit(1);
		dprintf(STDOUT_FILENO, "\n======< Status >======\n%d\n", WIFEXITED(status) ? WEXITSTATUS(status) : -WTERMSIG(status));
	}
	_exit(0);
}

/*
 * keepalived rewinds the file for each of its three processes, which -t runs in sequence. As in a daemon, VRRP must not see the
 * checkers' data: it would link each track_file into two lists and corrupt both.
 */
static void *checkers;

void rewind(FILE *file)
{
	if (check_data && vrrp_data) {
		checkers = check_data;
		check_data = NULL;
	}
	fseek(file, 0, SEEK_SET);
	clearerr(file);
}

/* A daemon accepts the leading number of `retry 3x`, but -t rejects it, so -t is switched off while a line is parsed. */
char *fgets(char *line, int size, FILE *file)
{
	static unsigned long options;

	line = fgets_unlocked(line, size, file);
	options |= debug;
	debug = line ? 0 : options;
	return line;
}

/* While -t is off, messages would go to the host's syslog. Print them to stderr instead. */
void __vsyslog_chk(int priority, int flag, const char *format, va_list arguments)
{
	vfprintf(stderr, format, arguments);
	fputc('\n', stderr);
}

__attribute__((destructor)) static void dump(void)
{
	if (!checkers)
		return;
	check_data = checkers;
	dump_data_check(stdout);
	dump_data_vrrp(stdout);
	fflush(stdout);
}
