// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/baostub"
	"funlab.casa/omen/internal/testutil/must"
)

// enforceFileModes makes file permissions apply to the test's goroutine, even if it runs as root.
func enforceFileModes(t *testing.T) {
	t.Helper()
	runtime.LockOSThread() // capabilities belong to a thread
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var original [2]unix.CapUserData
	must.OK(t, unix.Capget(&header, &original[0]))
	reduced := original
	reduced[0].Effective = 0
	must.OK(t, unix.Capset(&header, &reduced[0]))
	t.Cleanup(func() {
		must.OK(t, unix.Capset(&header, &original[0]))
		runtime.UnlockOSThread()
	})
}

func TestUnreadableFleetFileNeverSelectsNamespaceSilently(t *testing.T) {
	const note = "note: using the root namespace"
	staging := baostub.Listing{"staging/": nil}
	for name, tc := range map[string]struct {
		unreadable, variable, command string
		namespaces                    any
		want                          string
		code                          int
	}{
		"only fleet":         {unreadable: defaultFleetFile, command: "quarantine", want: note},
		"on-call token":      {unreadable: defaultFleetFile, command: "quarantine", namespaces: baostub.Denied(), want: note},
		"second fleet":       {unreadable: defaultFleetFile, command: "quarantine", namespaces: staging, want: `namespace "staging"`, code: exitUsage},
		"namespace is named": {unreadable: defaultFleetFile, command: "quarantine", namespaces: staging, variable: "staging", want: "block logins"},
		"directory":          {unreadable: ".", command: "quarantine", namespaces: staging, want: note},
		"file is named":      {unreadable: "other.toml", command: "enable -f other.toml", want: "permission denied", code: exitUsage},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			t.Chdir(dir)
			t.Setenv("BAO_NAMESPACE", tc.variable)
			s := baostub.Start(t)
			s.Set("sys/internal/ui/mounts", openbao.Fields{"auth": openbao.Mounts{"tpm/": {Type: "tpm"}}})
			s.Set("sys/namespaces", tc.namespaces)
			s.Set("auth/tpm/host/web", openbao.Host{State: openbao.StateActive})
			must.OK(t, os.WriteFile(defaultFleetFile, nil, 0o600))
			must.OK(t, os.WriteFile("other.toml", nil, 0o600))
			must.OK(t, os.Chmod(tc.unreadable, 0))
			defer os.Chmod(dir, 0o700)
			enforceFileModes(t)
			code, _, stderr := runOmen(t, strings.Fields(tc.command+" web --yes")...)
			if code != tc.code || !strings.Contains(stderr, tc.want) {
				t.Errorf("exit code %d\n%s", code, stderr)
			}
			if changed := strings.Contains(s.Written(), "host/web/"); changed != (tc.code == 0) {
				t.Errorf("wrote %q", s.Written())
			}
		})
	}
}
