// SPDX-License-Identifier: Apache-2.0

package auditlog

import (
	"bytes"
	"crypto/rand"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/backupstate"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/systemdtest"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/testutil/wait"
)

const (
	nobody = 65534

	config = `storage "inmem" {}
listener "unix" { address = "/var/lib/bao/socket" }
audit "file" "omen" {
  options { file_path = "/var/log/openbao/audit.log" }
}
audit "file" "site" {
  options { file_path = "/var/log/openbao/audit-site.log" }
}
`
)

// newMachine gives OpenBao the user nobody, and an empty /var/log.
func newMachine(t *testing.T, systemd *systemdtest.Systemd, config string) {
	nstest.MountOverlay(t, "/etc", t.TempDir())
	nstest.Mount(t, "tmpfs", "/var/log", "tmpfs", 0, "mode=0755")
	nstest.Mount(t, "tmpfs", "/var/lib", "tmpfs", 0, "mode=0755")
	must.OK(t, os.MkdirAll("/etc/openbao", 0o755))
	must.OK(t, os.WriteFile(backup.ServerConfigFile, []byte(config), 0o644))
	systemd.SetUnit(backupstate.OpenBaoUnit, systemdtest.Properties{"User": "nobody", "ActiveState": "activating"})
}

func TestDirectoryIsRepaired(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	systemd := systemdtest.Start(t)
	const made = "install -d -o nobody -g adm -m 2750 openbao"
	for name, tc := range map[string]struct {
		steps []string // Keep runs after each
		want  string
	}{
		"missing":                      {[]string{""}, "openbao nobody:nogroup 700"},
		"the site's access stays":      {[]string{made}, "openbao nobody:adm 2750"},
		"and returns after a loss":     {[]string{made, "rmdir openbao"}, "openbao nobody:adm 2750"},
		"a damaged record":             {[]string{made, "rmdir openbao; echo x >" + accessFile}, "openbao nobody:nogroup 700"},
		"created by root":              {[]string{"mkdir -m 755 openbao; install -m 644 /dev/null openbao/audit.log"}, "openbao nobody:root 755 openbao/audit.log nobody:root 644"},
		"writable by its group":        {[]string{"install -d -g nogroup -m 770 openbao"}, "openbao root:nogroup 770"},
		"root's symlink":               {[]string{"mkdir -m 755 disk; ln -s disk openbao"}, "disk nobody:root 755"},
		"another user's symlink":       {[]string{"mkdir -m 755 private; ln -s private openbao; chown -h daemon openbao"}, "private root:root 755"},
		"a log that is a symlink":      {[]string{made + "; install -m 600 /dev/null secret; ln -s ../secret openbao/audit.log"}, "openbao nobody:adm 2750 secret root:root 600"},
		"a log that is root's by link": {[]string{made + "; install -m 600 /dev/null secret; ln secret openbao/audit.log"}, "openbao nobody:adm 2750 openbao/audit.log root:root 600 secret root:root 600"},
	} {
		t.Run(name, func(t *testing.T) {
			newMachine(t, systemd, config)
			for _, step := range tc.steps {
				nstest.Run(t, "sh", "-ec", "cd /var/log; "+step)
				must.Get(Keep(t.Context()))(t)
			}
			got := nstest.Run(t, "sh", "-ec", `find /var/log -mindepth 1 ! -type l -printf '%P %u:%g %m\n' | LC_ALL=C sort | xargs`)
			if got = strings.TrimSpace(got); got != tc.want {
				t.Errorf("got %q, want %q", got, tc.want)
			}
		})
	}
	t.Run("the site's own device", func(t *testing.T) {
		newMachine(t, systemd, strings.Replace(config, `"omen"`, `"main"`, 1))
		if repairs := must.Get(Keep(t.Context()))(t); len(repairs) > 0 {
			t.Errorf("got %q", repairs)
		}
		systemd.SetUnit(timerUnit, systemdtest.Properties{"UnitFileState": "enabled"}) // as on a new node of a cluster
		if repairs := must.Get(Keep(t.Context()))(t); len(repairs) != 1 {
			t.Errorf("got %q", repairs)
		}
	})
}

// A server is a real OpenBao that runs as nobody.
type server struct {
	*openbao.Client
	t   *testing.T
	pid int
}

func startServer(t *testing.T, systemd *systemdtest.Systemd) server {
	must.OK(t, os.Mkdir("/var/lib/bao", 0o755))
	must.OK(t, os.Chown("/var/lib/bao", nobody, nobody))
	program := must.Get(os.Open(must.Get(baotest.FindBao())(t)))(t) // nobody may be unable to reach its path
	defer program.Close()
	process := exec.Command("/proc/self/fd/3", "server", "-config="+backup.ServerConfigFile)
	process.Dir = "/"
	process.Env = []string{"HOME=/var/lib/bao"}
	process.ExtraFiles = []*os.File{program}
	process.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
	must.OK(t, process.Start())
	t.Cleanup(func() {
		process.Process.Kill()
		process.Wait()
	})
	s := server{openbao.ConnectOnSocket(t.Context(), "/var/lib/bao/socket"), t, process.Process.Pid}
	wait.For(t, wait.StartTimeout, "OpenBao responds", func() bool { return s.Child().SealStatus().Seal != "" })
	systemd.SetUnit(backupstate.OpenBaoUnit, systemdtest.Properties{"User": "nobody", "ActiveState": "active", "MainPID": uint32(s.pid)})
	return s
}

func (s server) awaitLogging() {
	s.t.Helper()
	path := "cubbyhole/" + rand.Text()
	wait.For(s.t, wait.StartTimeout, "OpenBao writes to "+logFile, func() bool {
		s.Child().Read(path)
		text, _ := os.ReadFile(logFile)
		return bytes.Contains(text, []byte(path))
	})
}

func (s server) wantNoSignal(situation string, configured ...string) {
	s.t.Helper()
	if lost := must.Get(findLostLog(s.pid, configured))(s.t); lost != "" {
		s.t.Errorf("%s: %s counts as lost", situation, lost)
	}
}

func TestOnlyLostLogIsOpenedAgain(t *testing.T) {
	testenv.Require(t, baotest.OpenBao())
	if !nstest.Enter(t) {
		return
	}
	const siteLog = logDir + "/audit-site.log"
	systemd := systemdtest.Start(t)
	newMachine(t, systemd, config)
	must.Get(Keep(t.Context()))(t)
	s := startServer(t, systemd)
	s.wantNoSignal("sealed", logFile, siteLog)
	key, token := s.Initialize()
	s.Unseal(key)
	s.Client = s.WithToken(token)
	must.OK(t, s.Err())
	s.awaitLogging()

	// With only a log of the site open, OpenBao gets no signal, whether or not the file names that device.
	must.OK(t, os.Rename(logFile, logDir+"/audit-other.log"))
	s.wantNoSignal("the site's devices", logFile, siteLog, logDir+"/audit-other.log")
	s.wantNoSignal("devices from another file")

	systemd.SetUnit(backupstate.OpenBaoUnit, systemdtest.Properties{"User": "nobody", "ActiveState": "activating", "MainPID": uint32(s.pid)})
	if repairs := must.Get(Keep(t.Context()))(t); len(repairs) > 0 {
		t.Errorf("a starting OpenBao has got a signal: %q", repairs)
	}
	systemd.SetUnit(backupstate.OpenBaoUnit, systemdtest.Properties{"User": "nobody", "ActiveState": "active", "MainPID": uint32(s.pid)})

	// The site has given limit-audit-log.sh another directory.
	must.OK(t, os.Mkdir("/var/log/data", 0o755))
	must.OK(t, os.Rename(logDir+"/audit-other.log", "/var/log/data/audit-1.log"))
	s.wantNoSignal("a log of another name", "/var/log/data/site.log", siteLog)
	if must.Get(findLostLog(s.pid, []string{"/var/log/data/audit.log", siteLog}))(t) == "" {
		t.Error("a rotated log in another directory does not count as lost")
	}
	must.OK(t, os.Rename("/var/log/data/audit-1.log", logFile))

	for _, command := range []string{
		"rm audit.log", "mv audit.log audit-1.log", "mv audit.log ../elsewhere", "mv audit.log old; rm old", "rm audit.log; touch audit.log",
		"rm -r /var/log/openbao", "mv /var/log/openbao /var/log/old", "mount -t tmpfs -o mode=0755 volume /var/log",
	} {
		s.wantNoSignal("before "+command, logFile, siteLog)
		nstest.Run(t, "sh", "-ec", "cd "+logDir+"; "+command)
		must.Get(Keep(t.Context()))(t)
		s.awaitLogging()
		wait.For(t, wait.StartTimeout, "the reload has ended", func() bool { _, err := os.Stat(siteLog); return err == nil })
	}
	must.OK(t, syscall.Unmount("/var/log", syscall.MNT_DETACH))
}
