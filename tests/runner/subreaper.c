/* subreaper COMMAND...: runs a command, and adopts the daemons that it starts.
 *
 * The kernel adds a process's processor time to the parent that waits for it. Without this program, the time of the test clusters
 * would go to init, and be missing from the summary of ./test. */
#include <stdio.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

int main(int argc, char **argv) {
  pid_t command, exited;
  int status;
  if (argc < 2 || prctl(PR_SET_CHILD_SUBREAPER, 1) != 0 || (command = fork()) < 0) {
    perror("subreaper");
    return 125;
  }
  if (command == 0) {
    execvp(argv[1], argv + 1);
    perror(argv[1]);
    return 127;
  }
  while ((exited = wait(&status)) != command) {
    if (exited < 0) {
      perror("subreaper");
      return 125;
    }
  }
  while (waitpid(-1, NULL, WNOHANG) > 0) {
  }
  return WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status);
}
