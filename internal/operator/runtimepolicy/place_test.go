// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"reflect"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

// tarOf returns an archive with a program under each name.
func tarOf(t testing.TB, names ...string) []byte {
	t.Helper()
	var archive bytes.Buffer
	writer := tar.NewWriter(&archive)
	for _, name := range names {
		must.OK(t, writer.WriteHeader(&tar.Header{Name: name, Mode: 0o755, Size: int64(len(program))}))
		must.Get(writer.Write([]byte(program)))(t)
	}
	must.OK(t, writer.Close())
	return archive.Bytes()
}

func writeTar(t *testing.T, names ...string) string { return writeSource(t, tarOf(t, names...)) }

func writeSource(t testing.TB, content []byte) string {
	t.Helper()
	file := t.TempDir() + "/source"
	must.OK(t, os.WriteFile(file, content, 0o644))
	return file
}

func pathsOf(list allowlist.List) string {
	var paths []string
	for e := range list {
		paths = append(paths, e.Path)
	}
	slices.Sort(paths)
	return strings.Join(slices.Compact(paths), " ")
}

func TestDirectoryAndArchiveStandForTheirPlace(t *testing.T) {
	testenv.Require(t, testenv.Program("tar"), testenv.Program("gzip"))
	dir := t.TempDir()
	writeFile(t, dir+"/bin/a job", "#!/bin/sh\n", 0o644)
	writeFile(t, dir+"/tmp/x.so", program, 0o644)
	writeFile(t, dir+"/README", "text", 0o644)
	writeFile(t, dir+"/.git/hooks/update.sample", "#!/bin/sh\n", 0o755)
	must.OK(t, os.Link(dir+"/tmp/x.so", dir+"/y.so"), os.Symlink("/usr/bin/env", dir+"/python"), os.Symlink("/usr", dir+"/outside"))
	for at, want := range map[string]string{
		"":             "/bin/a_job /tmp/x.so /usr/bin/a_job /y.so",
		"/":            "/bin/a_job /tmp/x.so /usr/bin/a_job /y.so",
		"/srv/my app/": "/srv/my_app/bin/a_job /srv/my_app/tmp/x.so /srv/my_app/y.so",
		"/lib/a":       "/lib/a/bin/a_job /lib/a/tmp/x.so /lib/a/y.so /usr/lib/a/bin/a_job /usr/lib/a/tmp/x.so /usr/lib/a/y.so",
	} {
		fromDir := must.Get(readPrograms(t, at, dir))(t)
		if got := pathsOf(fromDir); got != want {
			t.Errorf("at %q: got %s", at, got)
		}
		for _, option := range []string{"--format=gnu", "--format=posix", "--gzip"} {
			command := exec.Command("tar", "--create", option, "--directory", dir, ".")
			pipe := must.Get(command.StdoutPipe())(t).(*os.File)
			must.OK(t, command.Start())
			fromPipe, err := readPrograms(t, at, fmt.Sprint("/dev/fd/", pipe.Fd()))
			must.OK(t, command.Wait())
			if err != nil || !maps.Equal(fromPipe, fromDir) {
				t.Errorf("at %q with %s: got %v, %s", at, option, err, pathsOf(fromPipe))
			}
		}
	}
}

func TestNoEntryLeavesItsPlace(t *testing.T) {
	for at, want := range map[string]string{
		"/srv":     "/srv/modules/6.1/vmlinuz /srv/usr/bin/ls /srv/vmlinuz-6.1",
		"/boot":    "/boot/modules/6.1/vmlinuz /boot/usr/bin/ls /boot/vmlinuz-6.1",
		"/usr/lib": "/usr/lib/modules/6.1/vmlinuz /usr/lib/usr/bin/ls /usr/lib/vmlinuz-6.1",
	} {
		if got := pathsOf(must.Get(readPrograms(t, at, writeTar(t, "/usr/bin/ls", "vmlinuz-6.1", "modules/6.1/vmlinuz")))(t)); got != want {
			t.Errorf("at %s: got %s", at, got)
		}
	}
}

func TestContainerWithErlangMayMapItsEmptyMemory(t *testing.T) {
	if got := pathsOf(must.Get(readPrograms(t, "", writeTar(t, "opt/beam.smp")))(t)); got != "/opt/beam.smp memfd:vmem" {
		t.Errorf("got %s", got)
	}
}

func TestRuntimeGetsNamesOfItsCloneOnlyWithoutPlace(t *testing.T) {
	for at, want := range map[string]string{"": "/runc memfd:runc_cloned:/proc/self/exe runc", "/srv": "/srv/runc"} {
		if got := pathsOf(must.Get(readPrograms(t, at, writeTar(t, "runc")))(t)); got != want {
			t.Errorf("at %q: got %s", at, got)
		}
	}
}

func TestUnsuitableArchiveIsRejected(t *testing.T) {
	whole := tarOf(t, "a", "b")
	for _, tc := range []struct {
		content []byte
		want    string
	}{
		{tarOf(t, "a/../../usr/bin/ls"), "could leave"},
		{[]byte(strings.Repeat("a", 64) + "  /usr/bin/ls\n"), "neither a directory nor a tar archive"},
		{[]byte(debianPackageMagic), "neither a directory nor a tar archive"},
		{tarOf(t, "a", "./proc/self"), "a running system"},
		{tarOf(t, "a\nb"), "cannot hold"},
		{tarOf(t), "no programs"},
		{nil, "empty"},
		{whole[:tarBlockSize+5], "incomplete"},
		{whole[:2*tarBlockSize], "incomplete"},
		{whole[:len(whole)-tarBlockSize], "incomplete"},
		{[]byte("\xfd7zXZ\x00"), "compressed with xz"},
	} {
		if _, err := readPrograms(t, "/srv", writeSource(t, tc.content)); err == nil || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("got %v, want %q", err, tc.want)
		}
	}
	if _, err := readPrograms(t, "srv", writeSource(t, whole)); err == nil || !strings.Contains(err.Error(), "not an absolute path") {
		t.Errorf("got %v", err)
	}
}

func TestDirectoryOfPackagesAndRunningSystemAreRejected(t *testing.T) {
	for _, tc := range []struct{ at, files, want string }{
		{"", "tool.deb sync.sh", "directory of packages"},
		{"", "pool/t/tool.deb", "directory of packages"},
		{"/srv", "tool.deb", "directory of packages"},
		{"/srv", "proc/self job.sh", "a running system"},
		{"/srv", "tool.deb job.sh", "<nil>"},
		{"", "vendor/tool.deb job.sh proc", "<nil>"},
	} {
		dir := t.TempDir()
		for name := range strings.FieldsSeq(tc.files) {
			content := "#!/bin/sh\n"
			if strings.HasSuffix(name, ".deb") {
				content = debianPackageMagic
			}
			writeFile(t, dir+"/"+name, content, 0o755)
		}
		if _, err := readPrograms(t, tc.at, dir); !strings.Contains(fmt.Sprint(err), tc.want) {
			t.Errorf("%+v: got %v", tc, err)
		}
	}
}

func TestRulesReachTenantsHostUnchangedAndAreCheckedAgain(t *testing.T) {
	sent := Rules{files: listOf("/srv/été", "deb:a:all:1"), toolExcludes: []string{"/var/lib/dkms/"}, excludes: []string{"/srv/tmp/"}}
	var received Rules
	text := must.Get(json.Marshal(sent))(t)
	if err := json.Unmarshal(text, &received); err != nil || !reflect.DeepEqual(received, sent) {
		t.Errorf("got %+v, %v", received, err)
	}
	for _, private := range []string{"/var/lib/dkms/", "/srv/tmp/"} {
		if err := json.Unmarshal(bytes.Replace(text, []byte(private), []byte("/tmp/"), 1), &received); err == nil {
			t.Errorf("an exclusion for /tmp is accepted in place of %s", private)
		}
	}
}

// FuzzArchiveStaysInItsPlace stands for a host that sends anything through the pipe.
func FuzzArchiveStaysInItsPlace(f *testing.F) {
	f.Add(tarOf(f, "./bin/a", "/usr/sbin/dkms", "beam.smp"))
	f.Add(tarOf(f, "../a"))
	f.Add([]byte(strings.Repeat("a", 64) + "  /usr/bin/ls\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		s, err := readStream(t.Context(), bytes.NewReader(data), "", "/srv/app")
		if err != nil {
			return
		}
		for e := range must.Get(allowlist.DecodeList(s.programs.Encode()))(t) {
			if !strings.HasPrefix(e.Path, "/srv/app/") || strings.Contains(e.Path, "/../") || len(s.toolExcludes()) > 0 {
				t.Errorf("got %q", e.Path)
			}
		}
	})
}
