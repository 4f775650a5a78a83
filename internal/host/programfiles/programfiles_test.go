// SPDX-License-Identifier: Apache-2.0

package programfiles

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/must"
)

const (
	initramfsFile = "/etc/initramfs-tools/conf.d/omen"
	dracutFile    = "/etc/dracut.conf.d/omen.conf"
	debconfFile   = "/etc/apt/apt.conf.d/50omen"
	preconfigure  = "/usr/sbin/dpkg-preconfigure"

	// With Secure Boot, a kernel measures modules without any policy.
	emptyLog    = "10 00 ima-ng sha256:00 boot_aggregate\n10 00 ima-ng sha256:01 /usr/lib/modules/6.12/kernel/fs/fuse.ko.xz\n"
	programsLog = emptyLog + "10 00 ima-ng sha256:02 /usr/bin/dash\n"
)

type files = map[string]string

// newHost returns the root of a Debian host with the package's files. An empty content in changes deletes a file.
func newHost(t *testing.T, changes files) string {
	t.Helper()
	root := t.TempDir()
	must.OK(t, os.CopyFS(filepath.Join(root, templateDir), os.DirFS("../../../dist/ima")))
	all := files{"/usr/bin/apt-get": "apt", "/proc/cmdline": "ro quiet\n", imaLog: emptyLog, preconfigure: "my $tempdir='/var/cache/debconf/tmp.ci';"}
	maps.Copy(all, changes)
	for path, content := range all {
		if content != "" {
			must.OK(t, write(filepath.Join(root, path), []byte(content)))
		}
	}
	return root
}

func readEtc(t *testing.T, root string) files {
	t.Helper()
	found := files{}
	must.OK(t, filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if name := strings.TrimPrefix(path, root); err == nil && entry.Type().IsRegular() && strings.HasPrefix(name, "/etc/") {
			found[name] = string(must.Get(os.ReadFile(path))(t))
		}
		return err
	}))
	return found
}

func TestInstallWritesReadableFilesAndRemovalKeepsThoseOfIMA(t *testing.T) {
	root := newHost(t, nil)
	defer syscall.Umask(syscall.Umask(0o077))
	must.OK(t, Install(root))
	want := files{AptHookFile: AptHook, DpkgHookFile: DpkgHook}
	for path, template := range (files{policyFile: "ima-policy", initramfsFile: "initramfs-tools.conf", dracutFile: "dracut.conf"}) {
		want[path] = string(must.Get(os.ReadFile("../../../dist/ima/" + template))(t))
	}
	if got := readEtc(t, root); !maps.Equal(got, want) || !HasHooks(root) {
		t.Errorf("installed %q", got)
	}
	for path := range want {
		file := must.Get(os.Stat(root + path))(t)
		dir := must.Get(os.Stat(filepath.Dir(root + path)))(t)
		if file.Mode().Perm() != 0o644 || dir.Mode().Perm() != 0o755 {
			t.Errorf("%s has the mode %v, and its directory %v", path, file.Mode(), dir.Mode())
		}
	}

	must.OK(t, RemoveHooks(root))
	must.OK(t, RemoveHooks(root))
	if got := slices.Sorted(maps.Keys(readEtc(t, root))); !slices.Equal(got, []string{dracutFile, policyFile, initramfsFile}) || HasHooks(root) {
		t.Errorf("the removal left %q", got)
	}
}

func TestInstallKeepsTheFilesOfTheSite(t *testing.T) {
	own := files{policyFile: "own policy", initramfsFile: "own", debconfFile: "own"}
	root := newHost(t, own)
	must.OK(t, write(root+preconfigure, []byte("old")))
	must.OK(t, write(root+AptHookFile, []byte("edited")))
	must.OK(t, makeDir(filepath.Dir(root+dracutFile)))
	must.OK(t, os.Symlink("/nowhere", root+dracutFile))
	must.OK(t, Install(root))
	own[AptHookFile] = AptHook
	own[DpkgHookFile] = DpkgHook
	if got := readEtc(t, root); !maps.Equal(got, own) {
		t.Errorf("got %q", got)
	}
}

func TestInstallAddsNoSecondIMAPolicy(t *testing.T) {
	for name, changes := range map[string]files{
		"systemd":       {"/etc/ima/ima-policy": "measure"},
		"dracut":        {"/etc/sysconfig/ima-policy": "measure"},
		"kernel option": {"/proc/cmdline": "ro ima_policy=critical_data\n"},
		"old option":    {"/proc/cmdline": "ro ima_tcb\n"},
		"another unit":  {imaLog: programsLog},
	} {
		root := newHost(t, changes)
		must.OK(t, Install(root))
		if got := readEtc(t, root); got[policyFile] != "" || got[initramfsFile] == "" || !HasHooks(root) {
			t.Errorf("%s: installed %q", name, got)
		}
	}
}

func TestInstallMovesOldDebconfOutOfTmp(t *testing.T) {
	root := newHost(t, files{preconfigure: `system("apt-extracttemplates", @collect)`})
	must.OK(t, Install(root))
	if got := readEtc(t, root)[debconfFile]; got != "APT::ExtractTemplates::TempDir \"/var/cache/debconf/tmp.ci\";\n" {
		t.Errorf("got %q", got)
	}
	if !must.Get(os.Stat(root + "/var/cache/debconf/tmp.ci"))(t).IsDir() {
		t.Error("the directory is missing")
	}
}

func TestHostWithoutAptGetsNothing(t *testing.T) {
	root := newHost(t, files{"/usr/bin/apt-get": ""})
	must.OK(t, Install(root))
	if got := readEtc(t, root); len(got) > 0 || PackageManager(root) != report.NoApt {
		t.Errorf("installed %q", got)
	}
}

func TestInspectNamesWhatTheHostLacks(t *testing.T) {
	for name, tc := range map[string]struct {
		before, after files // the files before and after the installation
		unit          string
		want          report.ProgramsState
	}{
		"just installed":           {unit: "inactive", want: report.ProgramsReboot},
		"rebooted":                 {after: files{imaLog: programsLog}, want: report.ProgramsMeasured},
		"refused":                  {unit: "failed", want: report.ProgramsRefused},
		"systemd does not respond": {want: report.ProgramsFailed},
		"kernel without IMA":       {before: files{imaLog: ""}, want: report.ProgramsNoIMA},
		"no apt":                   {before: files{"/usr/bin/apt-get": ""}, want: report.ProgramsNoApt},
		"edited hook":              {after: files{imaLog: programsLog, DpkgHookFile: "#"}, want: report.ProgramsFailed},
		"own policy":               {before: files{"/proc/cmdline": "ima_policy=tcb", imaLog: programsLog}, want: report.ProgramsSitePolicy},
		"edited policy":            {before: files{policyFile: "own", imaLog: programsLog}, want: report.ProgramsSitePolicy},
		"own idle policy":          {before: files{"/etc/ima/ima-policy": "own"}, want: report.ProgramsSitePolicyIdle},
		"edited idle policy":       {before: files{policyFile: "own"}, unit: "active", want: report.ProgramsSitePolicyIdle},
	} {
		root := newHost(t, tc.before)
		must.OK(t, Install(root))
		for path, content := range tc.after {
			must.OK(t, write(root+path, []byte(content)))
		}
		got, err := Inspect(root, func() (string, error) {
			if tc.unit == "" {
				return "", errors.New("no response")
			}
			return tc.unit, nil
		})
		if got != tc.want || (err != nil) != (got == report.ProgramsFailed) {
			t.Errorf("%s: got %q and %v", name, got, err)
		}
	}
}
