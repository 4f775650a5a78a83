// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/wait"
)

// A fixture gives a test access to the container that it runs in. Each test starts with Keylime as
// shipped, its services stopped, and no files from Omen.
type fixture struct {
	t         *testing.T
	ca        *testca.CA
	installer *install.Installer
}

// waitTimeout limits each wait for a condition. It is long because the machine may be busy with
// other test suites.
const waitTimeout = 2 * time.Minute

// unitPorts maps each Keylime unit to its TLS port.
var unitPorts = map[string]int{verifierUnit: 8881, registrarUnit: 8891, agentUnit: 9002}

// cleanupPatterns matches the files that installations and tests leave behind.
var cleanupPatterns = []string{
	"/var/lib/omen-agent", "/etc/ssl/omen", "/srv/omen-web", "/etc/keylime/certs", "/etc/keylime/*.conf.d/*.conf", scratchDir,
	"/etc/systemd/system/keylime*", "/run/systemd/system/keylime*", "/etc/default/keylime*",
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{t: t, ca: testca.New(t, "Book of Omens"), installer: &install.Installer{}}
	f.clean()
	since := time.Now()
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(f.run("journalctl", "--no-pager", "--since=@"+strconv.FormatInt(since.Unix(), 10)))
		}
	})
	must.OK(t, os.Mkdir(scratchDir, 0o755))
	must.OK(t, os.Chmod(scratchDir, 0o777))
	return f
}

func (f *fixture) clean() {
	f.t.Helper()
	// Kill the units first, because stopping Keylime soon after its start can take the full 60 s
	// timeout.
	for _, unit := range allUnits {
		if f.unitProperty(unit, "ActiveState") == "active" {
			f.systemctl("kill", "--signal=KILL", unit)
		}
		f.systemctl("stop", unit)
	}
	for _, pattern := range cleanupPatterns {
		paths, err := filepath.Glob(pattern)
		must.OK(f.t, err)
		for _, path := range paths {
			must.OK(f.t, os.RemoveAll(path))
		}
	}
	// Configure the Keylime agent to serve plain HTTP until Omen installs a certificate. The real
	// agent would generate a self-signed certificate, but the fake cannot.
	f.writeFile("/etc/keylime/agent.conf.d/10-before.conf", "[agent]\nenable_agent_mtls = false\n")
	f.systemctl("daemon-reload")
	f.systemctl("reset-failed")
}

func (f *fixture) writeFile(path, text string) {
	f.t.Helper()
	must.OK(f.t, os.MkdirAll(filepath.Dir(path), 0o755))
	must.OK(f.t, os.WriteFile(path, []byte(text), 0o644))
}

// writeDropIn replaces the test's drop-in for a unit, and reloads systemd.
func (f *fixture) writeDropIn(unit, text string) {
	f.t.Helper()
	f.writeFile("/etc/systemd/system/"+unit+".d/50-test.conf", text)
	f.systemctl("daemon-reload")
}

func (f *fixture) run(name string, args ...string) string {
	f.t.Helper()
	output, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		f.t.Fatalf("%s %v: %v\n%s", name, args, err, output)
	}
	return strings.TrimSpace(string(output))
}

func (f *fixture) systemctl(args ...string) {
	f.t.Helper()
	f.run("systemctl", args...)
}

// unitProperty returns a unit's property as printed by "systemctl show".
func (f *fixture) unitProperty(unit, property string) string {
	f.t.Helper()
	return f.run("systemctl", "show", "--value", "--property="+property, unit)
}

// wantProperties checks that a unit's properties have the given values.
func (f *fixture) wantProperties(unit string, properties map[string]string) {
	f.t.Helper()
	for property, want := range properties {
		if got := f.unitProperty(unit, property); got != want {
			f.t.Errorf("%s: %s is %q, want %q", unit, property, got, want)
		}
	}
}

// startUnits starts the units in order, and waits for each to listen before it starts the next.
func (f *fixture) startUnits(units ...string) {
	f.t.Helper()
	for _, unit := range units {
		f.systemctl("start", unit)
		f.waitForListener(unit)
	}
}

func (f *fixture) waitForListener(unit string) {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), waitTimeout)
	defer cancel()
	must.OK(f.t, probe.WaitListening(ctx, unitAddress(unit), nil))
}

func unitAddress(unit string) string {
	return net.JoinHostPort("127.0.0.1", strconv.Itoa(unitPorts[unit]))
}

// createFlagFile creates flagFile, which controls the helper programs. The next "fail-once" fails,
// the next "hang-once" hangs, and "fail-until" succeeds.
func (f *fixture) createFlagFile() {
	f.t.Helper()
	f.writeFile(flagFile, "")
}

// unitPIDs returns the process IDs in the unit's cgroup.
func (f *fixture) unitPIDs(unit string) []string {
	f.t.Helper()
	group := f.unitProperty(unit, "ControlGroup")
	for _, hierarchy := range []string{"/sys/fs/cgroup/systemd", "/sys/fs/cgroup"} {
		text, err := os.ReadFile(filepath.Join(hierarchy, group, "cgroup.procs"))
		if err == nil {
			return strings.Fields(string(text))
		}
	}
	f.t.Fatalf("%s: no control group %q", unit, group)
	return nil
}

func isAlive(pid string) bool { return fileExists("/proc/" + pid) }

func fileExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// newItem issues a certificate for a Keylime profile. It leaves the unit, user and address unset,
// so package install has to discover them.
func (f *fixture) newItem(name, profile string) install.Item {
	f.t.Helper()
	spec, _ := keylime.Find(profile)
	chain, key := f.issue(name, spec.Usage)
	return install.Item{Name: name, Profile: profile, Chain: chain, Key: key, CA: f.ca.RootPEM}
}

// issue issues a certificate for NAME.test and 127.0.0.1.
func (f *fixture) issue(name string, usages ...x509.ExtKeyUsage) (chain, key []byte) {
	f.t.Helper()
	return f.ca.Issue(f.t, testca.LeafOptions{Name: name + ".test", Usages: usages, IPs: []string{"127.0.0.1"}})
}

// certPool returns a pool with the CA's root and intermediate. The intermediate is needed to verify
// servers that send only their leaf certificate.
func certPool(ca *testca.CA) *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(ca.Bundle())
	return pool
}

func (f *fixture) newAgentItem() install.Item {
	f.t.Helper()
	return f.newItem("agent", keylime.Agent)
}

// renewResult is the result of fixture.renew.
type renewResult struct {
	err         error
	rollbackErr error // equals err if the services were restarted, and the rollback has failed
	elapsed     time.Duration
}

// renew installs the certificates as omen-agent does.
func (f *fixture) renew(items ...install.Item) renewResult {
	f.t.Helper()
	start := time.Now()
	deliveries, err := install.Deliver(f.t.Context(), []install.Order{{Installer: f.installer, Items: items}}, func(install.Stage) {})
	must.OK(f.t, err)
	d := deliveries[0]
	result := renewResult{err: d.Err, elapsed: time.Since(start)}
	if d.Stage != install.Installing && !d.RolledBack {
		result.rollbackErr = d.Err
	}
	return result
}

// mustRenew calls renew, and fails the test if the renewal fails.
func (f *fixture) mustRenew(items ...install.Item) {
	f.t.Helper()
	if result := f.renew(items...); result.err != nil {
		f.t.Fatalf("%v; roll back: %v", result.err, result.rollbackErr)
	}
}

// servedSerial makes a fully verified TLS connection to a unit, and returns the serial number of
// its certificate.
func (f *fixture) servedSerial(unit string) string {
	f.t.Helper()
	conn, err := tls.Dial("tcp", unitAddress(unit), &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: certPool(f.ca), ServerName: "127.0.0.1"})
	must.OK(f.t, err)
	defer conn.Close()
	return probe.Serial(conn.ConnectionState().PeerCertificates[0])
}

func (f *fixture) installedSerial(name string) string {
	f.t.Helper()
	set, err := f.installer.Current()
	must.OK(f.t, err)
	for _, certificate := range set.Certificates {
		if certificate.Name == name {
			return certificate.Serial
		}
	}
	f.t.Fatalf("%s is not installed", name)
	return ""
}

// snapshotFiles returns the content or symlink target of every file that an installation could
// create or change.
func (f *fixture) snapshotFiles() map[string]string {
	f.t.Helper()
	files := map[string]string{}
	for _, top := range []string{"/etc/keylime", "/etc/ssl/omen", "/var/lib/omen-agent"} {
		err := filepath.WalkDir(top, func(path string, entry fs.DirEntry, err error) error {
			if err != nil || entry.IsDir() || filepath.Base(path) == "install.lock" {
				return err
			}
			if entry.Type()&fs.ModeSymlink != 0 {
				files[path], err = os.Readlink(path)
				return err
			}
			content, err := os.ReadFile(path)
			files[path] = string(content)
			return err
		})
		if err != nil && !os.IsNotExist(err) {
			f.t.Fatal(err)
		}
	}
	return files
}

// waitFor polls condition, and fails the test if it is not true within waitTimeout.
func (f *fixture) waitFor(description string, condition func() bool) {
	f.t.Helper()
	wait.For(f.t, waitTimeout, description, condition)
}
