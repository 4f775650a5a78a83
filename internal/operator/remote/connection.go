// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"
)

// controlPersist is the idle timeout that stops a master if omen is killed. It must exceed pipeTimeout.
const controlPersist = 10 * time.Second

// A connection lets the commands for one host share a login. The first command leaves an OpenSSH
// ControlMaster in the background. The zero value leaves everything to the operator's ssh_config.
type connection struct {
	options []string // for every ssh command
	dir     string   // holds the control socket; "" unless the master belongs to omen
	lease   net.Conn // see keepOpen
}

// newConnection decides how to share a login, without connecting. The operator's own sharing comes first.
func newConnection(ctx context.Context, config map[string]string, destination []string) connection {
	switch {
	case config["controlpath"] == "":
		if readConfigWithDefault(ctx, "ControlPath unset", destination...)["controlpath"] == "" {
			return connection{} // the operator has set "ControlPath none"
		}
	case strings.HasPrefix(config["controlmaster"], "auto") && config["controlpersist"] != "no":
		return connection{}
	case hasRunningMaster(ctx, destination):
		return connection{options: []string{"-o", "ControlMaster=no"}}
	}
	dir, err := createPrivateDir()
	if err != nil {
		return connection{} // separate logins work too
	}
	c := connection{dir: dir}
	c.options = []string{"-S", c.socket(), "-o", "ControlMaster=auto", "-o", "ControlPersist=" + controlPersist.String()}
	return c
}

func hasRunningMaster(ctx context.Context, destination []string) bool {
	// With "ControlMaster yes", ssh would ignore -O and log in.
	return sshCommand(ctx, append([]string{"-o", "ControlMaster=no", "-O", "check"}, destination...)...).Run() == nil
}

// socketParentPattern matches the directories that suit a control socket. ssh expands % and $ in the path,
// and adds 17 bytes to it. The result must fit into 107 bytes.
var socketParentPattern = regexp.MustCompile(`^/[\w/.-]{0,60}$`)

// createPrivateDir creates a temporary directory with mode 0700, in $TMPDIR if possible. It never uses
// /tmp, because a site's copy of the tenant's script may mount /tmp into a container that runs as root. A
// control socket would give that container a login on the host.
func createPrivateDir() (string, error) {
	for _, parent := range []string{os.TempDir(), "/run", "/var/tmp", "/dev/shm"} {
		if !socketParentPattern.MatchString(parent) || mayBeInTmp(parent) {
			continue
		}
		if dir, err := os.MkdirTemp(parent, "omen-ssh-"); err == nil {
			return dir, nil
		}
	}
	return "", errors.New("no temporary directory outside /tmp is writable")
}

// mayBeInTmp reports whether dir is /tmp or below it, or cannot be examined. It compares files instead of
// paths, because some systems make /var/tmp a symlink to /tmp, or a bind mount of it.
func mayBeInTmp(dir string) bool {
	tmp, err := os.Stat("/tmp")
	if err != nil {
		return !errors.Is(err, fs.ErrNotExist)
	}
	dir, err = filepath.EvalSymlinks(dir)
	if err != nil {
		return true
	}
	for ; dir != "/"; dir = filepath.Dir(dir) {
		info, err := os.Stat(dir)
		if err != nil || os.SameFile(info, tmp) {
			return true
		}
	}
	return false
}

func (c *connection) socket() string { return c.dir + "/socket" }

// keepOpen connects to the socket of omen's master, if that is running. A master with a client is not
// idle, so it lasts while omen waits for another host or for the operator, but not after omen has died.
func (c *connection) keepOpen(ctx context.Context) {
	if c.dir == "" {
		return
	}
	lease, err := new(net.Dialer).DialContext(ctx, "unix", c.socket())
	if err != nil {
		return
	}
	if c.lease != nil {
		c.lease.Close()
	}
	c.lease = lease
}

// sharingFailurePattern matches what ssh prints if it cannot create the socket.
var sharingFailurePattern = regexp.MustCompile(`muxserver_listen|unix_listener|new control master`)

// mayHaveCaused reports whether a separate login might succeed. That excludes a login that the host or a
// jump host may have refused, because every further attempt counts towards a ban.
func (c *connection) mayHaveCaused(e *Error) bool {
	if c.dir == "" || !e.notStarted || e.Code != exitSSHFailed {
		return false
	}
	hasLoggedIn := c.lease != nil
	return hasLoggedIn || sharingFailurePattern.MatchString(e.Message)
}

// close stops omen's master, even if ctx is cancelled. Later commands log in separately.
func (c *connection) close(ctx context.Context) {
	if c.dir == "" {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), controlPersist)
	defer cancel()
	// This fails if no login has succeeded. After any other failure, ControlPersist stops the master.
	_ = sshCommand(ctx, "-F", os.DevNull, "-S", c.socket(), "-O", "exit", "unused").Run()
	if c.lease != nil {
		c.lease.Close()
	}
	_ = os.RemoveAll(c.dir)
	*c = connection{}
}
