// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/sleep"
	"funlab.casa/omen/internal/util/termsafe"
)

const (
	pluginDir       = "/usr/lib/openbao/plugins"
	defaultAuditDir = "/var/log/openbao"
	// serverTimeout limits each wait for OpenBao. A large snapshot takes minutes on a slow disk.
	serverTimeout = 5 * time.Minute
)

// A stagingServer is an OpenBao that only root can reach, through a Unix socket. It has no network, so it
// accepts no host, and cannot revoke a lease on another machine.
type stagingServer struct {
	dir      string
	args     []string // of stagingScript
	liveLogs []string // the audit logs of the machine's own OpenBao
	process  *exec.Cmd
	ctx      context.Context // ends when the process exits
}

// stagingConfig has a TCP listener only because Raft needs one.
const stagingConfig = `api_addr     = "http://127.0.0.1:8200"
cluster_addr = "https://127.0.0.1:8201"
log_level    = "warn"
storage "raft" {
  path                   = "data"
  performance_multiplier = 1
}
listener "tcp" {
  address     = "0.0.0.0:8200"
  tls_disable = true
}
listener "unix" { address = "socket" }
`

// stagingScript starts the program $1 as the user $0, with a /var/log of its own that has the directories in the
// other arguments. OpenBao stays a standby if it cannot open the audit log that the snapshot names. It must not
// write to those in LIVE_LOGS, which has one path in each line. If memory runs out, the kernel ends it first. Its /run
// is empty, so that it cannot revoke a lease through the socket of a local database.
const stagingScript = `program=$1
shift
echo 1000 >/proc/self/oom_score_adj
install -o "$0" /dev/null audit.log
echo "$LIVE_LOGS" | while read -r log; do [ ! -f "$log" ] || mount --bind audit.log "$log"; done
mount -t tmpfs -o mode=1777 tmpfs /var/log
install -d -o "$0" "$@"
uid=$(id -u "$0") gid=$(id -g "$0")
mount -t tmpfs -o mode=0755 tmpfs /run
exec setpriv --reuid="$uid" --regid="$gid" --clear-groups --no-new-privs --pdeathsig=KILL "$program" server -config=openbao.hcl`

// stagingAuditDirs returns the directories that the snapshot's audit devices may need. The manifest is not
// verified yet, so only the server's private /var/log may get them.
func (r *Restore) stagingAuditDirs() []string {
	config, _ := r.ReadServerConfig() // only a plain snapshot may depend on it, and checkDataDir reports an error
	dirs := slices.Concat([]string{defaultAuditDir}, r.Backup.Manifest.OpenBao.AuditDirs, config.AuditDirs())
	return lists.Filter(dirs, func(dir string) bool { return dir == filepath.Clean(dir) && strings.HasPrefix(dir, "/var/log/") })
}

func (r *Restore) newStagingServer() (*stagingServer, error) {
	s := &stagingServer{dir: r.Path(stagingDir), args: append([]string{r.ServerUser, r.ServerProgram}, r.stagingAuditDirs()...)}
	own, _ := r.ReadServerConfig() // a new machine may have none
	s.liveLogs = own.AuditLogs
	config := stagingConfig
	if _, err := os.Stat(r.Path(pluginDir)); err == nil {
		config += fmt.Sprintf("plugin_directory = %q\n", r.Path(pluginDir))
	}
	if err := os.MkdirAll(s.dataDir(), 0o700); err != nil {
		return nil, err
	}
	if err := os.WriteFile(filepath.Join(s.dir, "openbao.hcl"), []byte(config), 0o600); err != nil {
		return nil, err
	}
	return s, chown(r.ServerUser, s.dir, s.dataDir(), filepath.Join(s.dir, "openbao.hcl"))
}

func (s *stagingServer) dataDir() string { return filepath.Join(s.dir, "data") }

func (s *stagingServer) logFile() string { return s.dir + ".log" }

// start returns a client whose requests fail once the server has exited.
func (s *stagingServer) start(ctx context.Context) (*openbao.Client, error) {
	log, err := os.OpenFile(s.logFile(), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	process := exec.CommandContext(ctx, "unshare", append([]string{"--net", "--mount", "sh", "-ec", stagingScript}, s.args...)...)
	process.Dir = s.dir
	process.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + s.dir, "TMPDIR=" + s.dir, "LIVE_LOGS=" + strings.Join(s.liveLogs, "\n")}
	process.Stdout = log
	process.Stderr = log
	process.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // it gets no terminal, and its plugin stops with it
	if err := process.Start(); err != nil {
		return nil, fmt.Errorf("start a temporary OpenBao: %w", err)
	}
	running, exited := context.WithCancel(context.WithoutCancel(ctx))
	s.process = process
	s.ctx = running
	go func() {
		_ = process.Wait() // the log has the cause
		exited()
	}()
	bao := openbao.ConnectOnSocket(ctx, filepath.Join(s.dir, "socket"))
	context.AfterFunc(running, func() { bao.Failf("", "the temporary OpenBao has exited") })
	err = await(bao, "respond", responds)
	return bao, s.explain(err)
}

// startEmpty starts, initializes and unseals the server, because only then does OpenBao accept a snapshot. The
// client has the root token.
func (s *stagingServer) startEmpty(ctx context.Context) (*openbao.Client, error) {
	bao, err := s.start(ctx)
	if err != nil {
		return nil, err
	}
	key, token := bao.Initialize()
	bao.Unseal(key)
	return bao.WithToken(token), s.awaitActive(bao)
}

// stop ends the server. Its storage must not be in the middle of a write that the caller needs.
func (s *stagingServer) stop() {
	if s.process == nil {
		return
	}
	if s.ctx.Err() == nil {
		_ = syscall.Kill(-s.process.Process.Pid, syscall.SIGKILL) // it may have exited just now
	}
	<-s.ctx.Done()
	s.process = nil
}

// awaitActive fails at once if the server cannot open its audit log, which it would try forever.
func (s *stagingServer) awaitActive(bao *openbao.Client) error {
	var log []byte
	lacksAuditLog := false
	err := await(bao, "become active", func(bao *openbao.Client) bool {
		log, _ = os.ReadFile(s.logFile()) // without the log, the wait only takes longer
		lacksAuditLog = bytes.Contains(log, []byte("failed to setup audit table"))
		return lacksAuditLog || bao.IsActive()
	})
	if lacksAuditLog {
		err = auditLogError(string(log))
	}
	return s.explain(err)
}

// auditLogError names the audit log's path, because the end of the server's log may not.
func auditLogError(log string) error {
	_, rest, _ := strings.Cut(log, "unable to open ")
	quotedPath, _ := strconv.QuotedPrefix(rest) // empty if the device is not a file
	return errhint.Errorf("the directory of that log must exist, and belong to OpenBao's user. Then run the same command again",
		"the temporary OpenBao cannot open the audit log %s", termsafe.Line(strings.TrimSpace(quotedPath+" that the snapshot names")))
}

// explain adds the end of the server's log to an error.
func (s *stagingServer) explain(err error) error {
	if err == nil {
		return nil
	}
	log, _ := os.ReadFile(s.logFile()) // err matters more
	lines := strings.Split(strings.TrimSpace(string(log)), "\n")
	return termsafe.WithOutput(err, strings.Join(lines[max(0, len(lines)-4):], "\n"))
}

func responds(bao *openbao.Client) bool { return bao.SealStatus().Seal != "" }

// await waits until OpenBao reaches a state. A failed request does not end the wait.
func await(bao *openbao.Client, verb string, isReached func(*openbao.Client) bool) error {
	ctx, cancel := context.WithTimeout(bao.Context(), serverTimeout)
	defer cancel()
	for {
		attempt := bao.Child()
		if isReached(attempt) {
			return nil
		}
		if sleep.For(ctx, 50*time.Millisecond) {
			continue
		}
		if err := bao.Err(); err != nil {
			return err
		}
		lastErr := attempt.Err()
		return errors.Join(fmt.Errorf("OpenBao does not %s within %s", verb, serverTimeout), lastErr) //nolint:staticcheck // OpenBao is a name
	}
}

func chown(userName string, paths ...string) error {
	account, err := user.Lookup(userName)
	if err != nil {
		return err
	}
	uid, _ := strconv.Atoi(account.Uid) // always a number on Linux
	gid, _ := strconv.Atoi(account.Gid)
	for _, path := range paths {
		if err := os.Lchown(path, uid, gid); err != nil {
			return err
		}
	}
	return nil
}
