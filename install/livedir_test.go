// SPDX-License-Identifier: Apache-2.0

package install

import (
	"encoding/binary"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/util/errhint"
)

// A key inherits the group of a setgid directory, unless a group is configured.
func TestKeyInheritsGroupOfSetgidDirectory(t *testing.T) {
	h := newTestHost(t)
	item := h.webItem()
	item.Files.KeyMode = 0o640
	h.mkdir("etc/web/omen")
	must.OK(t, os.Chown(h.path("etc/web/omen"), 0, 4242))
	must.OK(t, os.Chmod(h.path("etc/web/omen"), 0o750|os.ModeSetgid))
	for owner, group := range map[string]uint32{"": 4242, "keylime": 4242, "keylime:4243": 4243} {
		item.Files.Owner = owner
		must.OK(t, h.renew(item))
		var stat unix.Stat_t
		must.OK(t, unix.Stat(h.path("etc/web/omen/web.key"), &stat))
		if stat.Gid != group || stat.Mode&0o777 != 0o640 {
			t.Errorf("owner %q: group %d, mode %o", owner, stat.Gid, stat.Mode)
		}
	}
	must.OK(t, unix.Stat(h.path("etc/web/omen"), new(unix.Stat_t)))
	if info, err := os.Stat(h.path("etc/web/omen")); err != nil || info.Mode()&os.ModeSetgid == 0 {
		t.Errorf("directory: %v, %v", info.Mode(), err)
	}
}

// TestInstallIntoSymlinkedDirectory covers a certificate directory that the root user has moved
// elsewhere and replaced with a symlink.
func TestInstallIntoSymlinkedDirectory(t *testing.T) {
	h := newTestHost(t)
	item := h.webItem()
	must.OK(t, os.Symlink("/srv/certs", h.path("etc/web/omen")))
	if err := h.renew(item); err == nil || !strings.Contains(err.Error(), "link to /srv/certs") || errhint.Of(err) != "create its target, or remove the symlink" {
		t.Errorf("dangling symlink: %v, hint %q", err, errhint.Of(err))
	}
	h.mkdir("srv/certs")
	h.write("srv/certs/notes.txt", "operator notes", 0o600)
	must.OK(t, h.renew(item))
	must.OK(t, h.renew(item))
	if info, err := os.Lstat(h.path("srv/certs/web.crt")); err != nil || !info.Mode().IsRegular() {
		t.Errorf("%v, %v", info, err)
	}
	_, err := h.installer.Uninstall(t.Context(), nil)
	must.OK(t, err)
	if names := h.listDir("srv/certs"); len(names) != 1 || h.read("srv/certs/notes.txt") != "operator notes" {
		t.Errorf("left: %v", names)
	}
	must.OK(t, os.RemoveAll(h.path("srv/certs")))
	must.OK(t, os.Remove(h.path("etc/web/omen")))
	must.OK(t, h.renew(item)) // creates the directory, which is then moved
	must.OK(t, os.Rename(h.path("etc/web/omen"), h.path("srv/certs")))
	must.OK(t, os.Symlink("/srv/certs", h.path("etc/web/omen")))
	h.write("srv/certs/notes.txt", "operator notes", 0o600)
	must.OK(t, h.renew(item))
	_, err = h.installer.Uninstall(t.Context(), nil)
	must.OK(t, err)
	if names := h.listDir("srv/certs"); len(names) != 1 || h.read("srv/certs/notes.txt") != "operator notes" {
		t.Errorf("left: %v", names)
	}
}

// TestImmutableFileFailsInstallEarly checks that an immutable file or directory causes an
// error with a chattr hint, before any file is replaced.
func TestImmutableFileFailsInstallEarly(t *testing.T) {
	h := newTestHost(t)
	item := h.webItem()
	must.OK(t, h.renew(item))
	before := h.snapshot("etc/web")
	for _, name := range []string{"/etc/web/omen/web.key", "/etc/web/omen"} {
		nstest.Run(t, "chattr", "+i", h.path(name))
		err := h.renew(h.webItem())
		nstest.Run(t, "chattr", "-i", h.path(name))
		if err == nil || !strings.HasPrefix(errhint.Of(err), h.path(name)+" has the immutable attribute") {
			t.Errorf("%s: %v, hint %q", name, err, errhint.Of(err))
		}
		if now := h.snapshot("etc/web"); len(now) != len(before) || now["web.key"] != before["web.key"] {
			t.Errorf("%s: the directory changed", name)
		}
	}
	must.OK(t, h.renew(h.webItem()))
}

func TestImmutableDropInLeavesCertificatesUnchanged(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	items := h.allItems()
	must.OK(t, h.renew(items...))
	const dropIn = "/etc/keylime/verifier.conf.d/50-omen.conf"
	h.write(dropIn, "[verifier]\n", 0o440) // the next installation has to rewrite this file
	before, next := h.snapshot("etc"), h.allItems()
	for _, name := range []string{dropIn, "/etc/keylime/verifier.conf.d"} {
		nstest.Run(t, "chattr", "+i", h.path(name))
		err := h.renew(next...)
		nstest.Run(t, "chattr", "-i", h.path(name))
		if err == nil || !strings.HasPrefix(errhint.Of(err), h.path(name)+" has the immutable attribute") {
			t.Errorf("%s: %v, hint %q", name, err, errhint.Of(err))
		}
		if diff := cmp.Diff(before, h.snapshot("etc")); diff != "" {
			t.Errorf("%s: /etc changed:\n%s", name, diff)
		}
	}
	must.OK(t, h.renew(next...))
}

// TestSwitchDelaysLastDirectoryEvent checks that the last change to the live directory comes
// some time after the files were switched. A service that started reading in the middle of the
// switch then reads the files again.
func TestSwitchDelaysLastDirectoryEvent(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, h.renew(h.webItem()))
	lastEvent := watchDirectory(t, h.path("etc/web/omen"))
	must.OK(t, h.renew(h.webItem()))
	var certificate unix.Stat_t
	must.OK(t, unix.Stat(h.path("etc/web/omen/web.crt"), &certificate))
	// A file's timestamp can only be early, and an event's arrival only late, so neither shortens the delay.
	if waited := lastEvent().Sub(time.Unix(certificate.Ctim.Unix())); waited < watcherDelay {
		t.Errorf("the directory's last change came %s after the certificate", waited)
	}
}

// watchDirectory returns a function that ends the watch, and returns when the directory's last event has arrived.
func watchDirectory(t *testing.T, dir string) (lastEvent func() time.Time) {
	fd := must.Get(unix.InotifyInit1(unix.IN_CLOEXEC))(t)
	t.Cleanup(func() { unix.Close(fd) })
	watch := must.Get(unix.InotifyAddWatch(fd, dir, unix.IN_CREATE|unix.IN_DELETE|unix.IN_MOVE))(t)
	result := make(chan time.Time, 1)
	go func() {
		var last time.Time
		defer func() { result <- last }()
		buffer := make([]byte, 64<<10)
		for {
			length, err := unix.Read(fd, buffer)
			if errors.Is(err, unix.EINTR) {
				continue
			}
			if err != nil {
				return
			}
			for events := buffer[:length]; len(events) > 0; {
				mask, nameLength := binary.NativeEndian.Uint32(events[4:]), binary.NativeEndian.Uint32(events[12:])
				if mask&unix.IN_IGNORED != 0 { // the watch has ended
					return
				}
				last = time.Now()
				events = events[unix.SizeofInotifyEvent+nameLength:]
			}
		}
	}()
	return func() time.Time {
		must.Get(unix.InotifyRmWatch(fd, uint32(watch)))(t)
		return <-result
	}
}
