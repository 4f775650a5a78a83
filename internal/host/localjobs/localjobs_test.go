// SPDX-License-Identifier: Apache-2.0

package localjobs

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func write(t testing.TB, path, content string, mode os.FileMode) {
	t.Helper()
	must.OK(t, os.MkdirAll(filepath.Dir(path), 0o755))
	must.OK(t, os.WriteFile(path, []byte(content), mode))
}

// newHost returns a root with a few executables, and with /srv/current as an absolute symlink to /srv/app.
func newHost(t testing.TB) string {
	t.Helper()
	root := t.TempDir()
	for name := range strings.FieldsSeq("/root/job /srv/app/run /srv/app/run.bak /home/ann/job /usr/bin/sh /usr/bin/nice") {
		write(t, root+name, "#!/bin/sh\n/srv/app/run.bak\n", 0o755)
	}
	write(t, root+"/srv/app/data", "", 0o644)
	write(t, root+"/etc/passwd", "ann:x:1000:1000::/home/ann:/bin/sh\n", 0o644)
	must.OK(t, os.Symlink("/srv/app", root+"/srv/current"))
	return root
}

// find returns the system's executables outside /etc and /usr.
func find(t *testing.T, root string) string {
	t.Helper()
	isOther := func(name string) bool { return strings.HasPrefix(name, "/etc/") || strings.HasPrefix(name, "/usr/") }
	return strings.Join(slices.DeleteFunc(must.Get(Find(root))(t).System, isOther), " ")
}

var commands = map[string]string{
	"/root/job >/dev/null 2>&1":                        "/root/job",
	"test -x /srv/app/run && /srv/current/run":         "/srv/app/run",
	"cd /srv/app && ./run | ~/job":                     "/root/job /srv/app/run",
	"X=1 $HOME/job /srv/app/run":                       "/root/job",
	"./job":                                            "/root/job",
	"nice -n 5 timeout 1h /root/job /srv/app/run":      "/root/job",
	"sudo -u sh /root/job":                             "/root/job",
	"flock -n /srv/app/run /root/job":                  "/root/job",
	"flock /run/lock/x -c '/root/job; true'":           "/root/job",
	`/usr/bin/sh -ec "cd /srv; app/run"`:               "/srv/app/run",
	"run-parts --report /srv/current":                  "/srv/app/run",
	"echo $(date +\\%F) && /root/job %; /srv/app/run":  "/root/job",
	"sh /root/job; nice sh /root/job; . /srv/app/run":  "",
	"cp /root/job /srv/app/run; /srv/app/data; /srv/x": "",
}

func TestCronJobNamesOnlyWhatItExecutes(t *testing.T) {
	for command, want := range commands {
		root := newHost(t)
		write(t, root+userCrontabs+"/root", "# * * * * * /srv/app/run.bak\n0 3 * * 0\t"+command+"\r\n", 0o600)
		if got := find(t, root); got != want {
			t.Errorf("%s: got %q, want %q", command, got, want)
		}
	}
}

func TestEachKindOfJobIsSearched(t *testing.T) {
	for _, tc := range []struct{ file, content, want string }{
		{"/etc/crontab", "@reboot ann ~/job", "/home/ann/job"},
		{"/etc/cron.d/site", "PATH = \"/bin:/srv/app\"\n0 3 * * 0 root run", "/srv/app/run"},
		{"/etc/cron.d/site.dpkg-old", "0 3 * * 0 root /root/job", ""},
		{"/etc/anacrontab", "@monthly 15 site /root/job", "/root/job"},
		{"/etc/cron.daily/site", "#!/bin/bash\nD=/srv/app\nexec $D/run", "/srv/app/run"},
		{"/etc/cron.daily/site", "#!/usr/bin/perl\n/root/job", ""},
		{"/etc/systemd/system/site.service", "[Service]\nExecStartPre=-%h/job\nExecStart=\"/srv/current/run\" \\\n /home/ann/job", "/root/job /srv/app/run"},
		{"/etc/systemd/system/site.service", "[Service]\nExecStart=/root/job\nExecStart=\nExecStop=sh -c ./run\nWorkingDirectory=/srv/app", "/srv/app/run"},
		{"/etc/systemd/system/nginx.service.d/site.conf", "[Service]\nExecReload=+/root/job", "/root/job"},
		{"/etc/systemd/system/site.service.bak", "[Service]\nExecStart=/root/job", ""},
	} {
		root := newHost(t)
		write(t, root+tc.file, tc.content, 0o755)
		if got := find(t, root); got != tc.want {
			t.Errorf("%+v: got %q", tc, got)
		}
	}
}

func TestSymlinkedJobCountsUnderItsRealPath(t *testing.T) {
	root := newHost(t)
	write(t, root+"/srv/app/site.service", "[Service]\nExecStart=/home/ann/job\n", 0o644)
	must.OK(t, os.MkdirAll(root+"/etc/cron.weekly", 0o755), os.MkdirAll(root+"/etc/systemd/system", 0o755))
	must.OK(t, os.Symlink("/root/job", root+"/etc/cron.weekly/job"), os.Symlink("/srv/app/site.service", root+"/etc/systemd/system/site.service"))
	if got := find(t, root); got != "/home/ann/job /root/job /srv/app/run.bak" {
		t.Errorf("got %q", got)
	}
}

func TestOtherUsersJobsAreSeparate(t *testing.T) {
	root := newHost(t)
	write(t, root+userCrontabs+"/root", "@daily /srv/app/run\n", 0o600)
	write(t, root+userCrontabs+"/ann", "@daily ./job; /srv/app/run\n", 0o600)
	if got := must.Get(Find(root))(t); !slices.Equal(got.System, []string{"/srv/app/run"}) || !slices.Equal(got.Users, []string{"/home/ann/job"}) {
		t.Errorf("got %+v", got)
	}
}

func FuzzUsersCrontab(f *testing.F) {
	for command := range commands {
		f.Add("@daily " + command)
	}
	f.Add("A=" + strings.Repeat(`sh -c "$A";`, 99) + "\n@daily sh -c \"$A\"; ../../../../bin/sh")
	root := newHost(f)
	f.Fuzz(func(t *testing.T, crontab string) {
		write(t, root+userCrontabs+"/ann", crontab, 0o600)
		found := must.Get(Find(root))(t)
		for _, name := range found.Users {
			must.Get(os.Lstat(root + name))(t)
		}
		if len(found.System) > 0 {
			t.Errorf("a user has added %q", found.System)
		}
	})
}
