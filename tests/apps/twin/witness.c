// Reports all that a careless program would trip over, as lines of `aspect: value` on descriptor 3.
//
//   witness SECONDS     the time that it needs to save its state after SIGTERM
//   witness             only reports its environment, and exits
//
// It writes rows to /busy, and only reads /idle. All threads block all signals, so no signal interrupts a call.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <mntent.h>
#include <netinet/in.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/inotify.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/xattr.h>
#include <time.h>
#include <unistd.h>

#define TEST 3
#define report(format, ...) dprintf(TEST, format "\n", ##__VA_ARGS__)
#define require(condition) ((condition) ? (void)0 : (report("error: %s: %m", #condition), exit(1)))

// A transfer is larger than a pipe's buffer, so its call is nearly always half done.
enum { TRANSFER_BYTES = 1 << 20, PAGE_BYTES = 4096, TABLE_PAGES = 2048 };
// Four times the longest pause that the manual allows for a copy, so that a busy test machine causes no stall.
enum { STALL_SECONDS = 2 };

static int pipe_ends[2], socket_ends[2];
static atomic_int is_busy;

static void check_call(const char *call, long result, long whole) {
  if (result < 0 && errno == EINTR) report("interrupted call: %s fails with EINTR", call);
  else if (result < 0) report("error: %s: %m", call);
  else if (result < whole) report("interrupted call: %s is short", call);
}

static void *write_to_pipe(void *unused) {
  static char bytes[TRANSFER_BYTES];
  for (;;) check_call("write", write(pipe_ends[1], bytes, sizeof bytes), sizeof bytes);
}

static void *relay_slowly(void *unused) {
  for (char page[PAGE_BYTES];; usleep(50000)) {
    check_call("read", read(pipe_ends[0], page, sizeof page), sizeof page);
    check_call("send", send(socket_ends[1], page, sizeof page, 0), sizeof page);
  }
}

static void *read_from_socket(void *unused) {
  static char bytes[TRANSFER_BYTES];
  for (;;) check_call("recv", recv(socket_ends[0], bytes, sizeof bytes, MSG_WAITALL), sizeof bytes);
}

static void *wait_in_epoll(void *unused) {
  struct epoll_event event;
  for (int epoll = epoll_create1(0);;) check_call("epoll_wait", epoll_wait(epoll, &event, 1, -1), 0);
}

// The kernel does not restart a call on a socket that has a timeout.
static void *follow_pace(void *unused) {
  struct timeval timeout = {.tv_sec = 7 * 86400};
  require(setsockopt(TEST, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout) == 0);
  for (char pace[5];;) {
    long length = recv(TEST, pace, sizeof pace, MSG_WAITALL);
    require(length > 0 || (length < 0 && errno == EINTR));
    check_call("recv with a timeout", length, sizeof pace);
    if (length > 0) is_busy = memcmp(pace, "busy\n", sizeof pace) == 0;
  }
}

static double read_clock(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return now.tv_sec + now.tv_nsec / 1e9;
}

static void *watch_clock(void *unused) {
  for (double last = read_clock();; usleep(50000)) {
    double now = read_clock();
    if (now - last > STALL_SECONDS) report("stall: over %d s", STALL_SECONDS);
    last = now;
  }
}

// Go and Java size their pools of threads by the quota, also while they run.
static void *watch_cpu_quota(void *unused) {
  int file = open("/sys/fs/cgroup/cpu.max", O_RDONLY);
  if (file < 0) file = open("/sys/fs/cgroup/cpu/cpu.cfs_quota_us", O_RDONLY);
  double last_unchanged = read_clock();
  for (char first[64] = ""; file >= 0; usleep(20000)) {
    char quota[64] = "";
    require(pread(file, quota, sizeof quota - 1, 0) > 0);
    quota[strcspn(quota, "\n")] = 0;
    if (!*first) report("CPU quota at the start: %s", strcpy(first, quota));

    if (strcmp(quota, first) == 0) last_unchanged = read_clock();
    else report("other CPU quota: %s", read_clock() - last_unchanged > STALL_SECONDS ? "for long" : "for a moment");
  }
  return NULL;
}

// The witness has opened its files by now, and only writes to them. Each other change is somebody else's.
static void *watch_files(void *unused) {
  int changes = IN_ATTRIB | IN_CREATE | IN_DELETE | IN_MOVE | IN_DELETE_SELF | IN_MOVE_SELF | IN_CLOSE_WRITE;
  int inotify = inotify_init();
  int busy = inotify_add_watch(inotify, "/busy", changes);
  require(busy >= 0 && inotify_add_watch(inotify, "/idle", changes | IN_MODIFY) >= 0);
  for (;;) {
    _Alignas(struct inotify_event) char events[PAGE_BYTES];
    long length = read(inotify, events, sizeof events);
    check_call("read of inotify", length, 0);
    for (long at = 0; at < length;) {
      struct inotify_event *event = (void *)(events + at);
      const char *folder = event->wd == busy ? "/busy" : "/idle";
      const char *part = event->mask & IN_ATTRIB ? "attributes" : "content";
      report("foreign change of %s/%s: %s", folder, event->len ? event->name : "", part);
      at += sizeof *event + event->len;
    }
  }
}

static void *write_rows(void *file) {
  int rows = *(int *)file;
  long count = 0;
  for (long row; read(rows, &row, sizeof row) == sizeof row && row == count + 1;) count = row;
  report("found: %ld", count);

  for (long row = count + 1;; row++) {
    check_call("pwrite", pwrite(rows, &row, sizeof row, (row - 1) * sizeof row), sizeof row);
    require(fdatasync(rows) == 0);
    report("row: %ld", row);
    if (!is_busy) usleep(100000);
  }
}

// Under load, this writer never rests, and never waits for the disk.
static void *write_table(void *file) {
  for (long page[PAGE_BYTES / sizeof(long)] = {0};; page[0]++) {
    check_call("pwrite", pwrite(*(int *)file, page, PAGE_BYTES, random() % TABLE_PAGES * PAGE_BYTES), PAGE_BYTES);
    if (!is_busy) usleep(500000);
  }
}

// Reports those lines of a file that have the prefix. A missing file has none.
static void report_lines(const char *path, const char *prefix) {
  FILE *file = fopen(path, "r");
  if (!file) return;
  for (char line[512]; fgets(line, sizeof line, file);) {
    line[strcspn(line, "\n")] = 0;
    if (strncmp(line, prefix, strlen(prefix)) == 0) report("%s: %s", path, line);
  }
  fclose(file);
}

static void report_environment(void) {
  for (char **variable = environ; *variable; variable++) {
    if (strncmp(*variable, "HOSTNAME=", 9) == 0) continue;
    int name_length = strcspn(*variable, "=");
    report("variable %.*s: %s", name_length, *variable, *variable + name_length + 1);
  }

  const char *keys[] = {"Uid", "Gid", "Groups", "Umask", "Cap", "NoNewPrivs", "Seccomp:", "Cpus_allowed", NULL};
  for (const char **key = keys; *key; key++) report_lines("/proc/self/status", *key);
  report_lines("/proc/self/limits", "Max");
  report_lines("/proc/self/oom_score_adj", "");
  report_lines("/sys/fs/cgroup/memory.max", "");
  report_lines("/sys/fs/cgroup/memory/memory.limit_in_bytes", "");
  report_lines("/sys/class/net/eth0/mtu", "");
  report_lines("/etc/resolv.conf", "nameserver");
  report_lines("/etc/resolv.conf", "search");
  report_lines("/etc/resolv.conf", "options");

  FILE *mounts = setmntent("/proc/self/mounts", "r");
  for (struct mntent *mount; (mount = getmntent(mounts));) report("mount %s: %.2s", mount->mnt_dir, mount->mnt_opts);
  endmntent(mounts);
}

static int report_entry(const char *path, const struct stat *entry, int kind, struct FTW *position) {
  report("entry %s: mode %o, owner %d:%d", path, entry->st_mode, entry->st_uid, entry->st_gid);
  report("entry %s: %ld bytes of attribute names", path, llistxattr(path, NULL, 0));
  if (kind != FTW_D) report("entry %s: %ld links", path, (long)entry->st_nlink);
  if (strncmp(path, "/idle", 5) == 0) {
    report("entry %s: modified at %ld.%09ld", path, entry->st_mtim.tv_sec, entry->st_mtim.tv_nsec);
    if (kind != FTW_D) report_lines(path, "");
  }
  return 0;
}

static int open_durably(const char *path) {
  int file = open(path, O_RDWR | O_CREAT, 0644);
  require(file >= 0 && fsync(file) == 0);
  return file;
}

static void save_state(int file, const char *state) {
  require(pwrite(file, state, strlen(state), 0) > 0 && fsync(file) == 0);
}

// The name itself is random on both sides.
static void report_hostname(void) {
  char name[256] = "", last[256] = "";
  int file = open_durably("/busy/hostname");
  require(gethostname(name, sizeof name - 1) == 0 && read(file, last, sizeof last - 1) >= 0);
  report("hostname: %s", strcmp(name, last) == 0 ? "as before" : "new");
  require(ftruncate(file, 0) == 0);
  save_state(file, name);
}

// Uses TCP, because the freezer of cgroup v1 leaves a call on a Unix socket alone.
static void connect_socket_ends(void) {
  struct sockaddr_in address = {AF_INET, htons(9001), {htonl(INADDR_LOOPBACK)}};
  int listener = socket(AF_INET, SOCK_STREAM, 0);
  require(bind(listener, (void *)&address, sizeof address) == 0 && listen(listener, 1) == 0);
  socket_ends[1] = socket(AF_INET, SOCK_STREAM, 0);
  require(connect(socket_ends[1], (void *)&address, sizeof address) == 0);
  socket_ends[0] = accept(listener, NULL, NULL);
}

static void start_thread(void *(*work)(void *), void *argument) {
  pthread_t thread;
  require(pthread_create(&thread, NULL, work, argument) == 0);
}

static int stop_seconds;

static void *stop_slowly(void *state) {
  sleep(stop_seconds);
  save_state(*(int *)state, "stopped\n");
  report("stop: finished");
  _exit(0);
}

int main(int count, char **arguments) {
  sigset_t signals;
  sigfillset(&signals);
  sigprocmask(SIG_BLOCK, &signals, NULL);
  report_environment();
  if (count == 1) return 0;
  stop_seconds = atoi(arguments[1]);

  report_lines("/proc/self/status", "Pid");
  require(nftw("/busy", report_entry, 8, FTW_PHYS) == 0 && nftw("/idle", report_entry, 8, FTW_PHYS) == 0);
  report_lines("/busy/state", "");
  report("container: %s", access("/used", F_OK) == 0 ? "used" : "new");
  open_durably("/used");
  report_hostname();

  int rows = open_durably("/busy/rows");
  int table = open_durably("/busy/table");
  int state = open_durably("/busy/state");
  save_state(state, "running\n");
  require(pipe(pipe_ends) == 0);
  connect_socket_ends();
  void *(*probes[])(void *) = {
    write_to_pipe, relay_slowly, read_from_socket, wait_in_epoll, follow_pace,
    watch_clock, watch_cpu_quota, watch_files,
  };
  for (size_t n = 0; n < sizeof probes / sizeof *probes; n++) start_thread(probes[n], NULL);
  start_thread(write_table, &table);
  start_thread(write_rows, &rows);

  // Many servers take a second SIGTERM for an order to exit at once.
  for (int seen[NSIG] = {0};;) {
    int number = sigwaitinfo(&signals, NULL);
    check_call("sigwaitinfo", number, 0);
    if (number < 0) continue;
    report("signal: %s%s", strsignal(number), seen[number] ? ", again" : "");
    if (number == SIGTERM && !seen[number]) start_thread(stop_slowly, &state);
    seen[number] = 1;
  }
}
