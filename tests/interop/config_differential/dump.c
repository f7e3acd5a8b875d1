/* Makes the installed keepalived say what it has understood of many files: LD_PRELOAD=dump.so keepalived -t -f FILE
 *
 * keepalived dumps its configuration only as a daemon, which runs scripts, needs IPVS, and takes a second and a half. `-t` reads
 * and completes the configuration in the same way, and the program exports the functions that dump it.
 */
#define _GNU_SOURCE
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <sys/wait.h>
#include <unistd.h>

#define LIMIT_S 5 /* some files are read for ever */

extern unsigned long debug; /* keepalived's options, a bit for each */
extern void *check_data, *vrrp_data;
void dump_data_check(FILE *);
void dump_data_vrrp(FILE *);

/* For each byte of the input a child goes on into main(). Loading the program's libraries is most of a run, and is done once. */
__attribute__((constructor)) static void serve(void)
{
	char request;
	int status;

	/* Under -t, keepalived looks for a program as the script's user, then thinks that its parent is gone, and ends itself. */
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

/* keepalived rewinds the file for each of its three processes, which -t plays one after the other. VRRP must not find the data of
 * the checkers, as it does not in a daemon: it would put each track_file into two lists, and break both. */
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

/* A daemon takes the number at the start of `retry 3x`; -t refuses it. So -t is off while a line of the file is being read. */
char *fgets(char *line, int size, FILE *file)
{
	static unsigned long options;

	line = fgets_unlocked(line, size, file);
	options |= debug;
	debug = line ? 0 : options;
	return line;
}

/* What it says meanwhile would go to the syslog of the machine. */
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
