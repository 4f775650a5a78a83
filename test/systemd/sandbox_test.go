// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
)

// sandboxEnv is set when this binary runs as the main process of one of the package's units.
const sandboxEnv = "OMEN_TEST_SANDBOX"

// startTestInUnit starts one of the package's units, with its shipped sandbox, but runs a test from
// this binary instead of the agent. It sets Type=exec, so that the unit counts as started
// immediately. Otherwise the test could not restart units that are ordered after it.
func (f *fixture) startTestInUnit(unit, test string) {
	f.t.Helper()
	f.writeFile("/etc/systemd/system/"+unit+".d/90-test.conf", `[Service]
Type=exec
RemainAfterExit=no
Restart=no
WatchdogSec=0
Environment=`+sandboxEnv+`=1 `+insideEnv+`=1
ExecStart=
ExecStart=`+testBinary+` -test.v -test.run=^`+test+`$
`)
	f.systemctl("daemon-reload")
	f.systemctl("start", unit)
}

// runTestInUnit starts a test in the unit, and waits until it has passed.
func (f *fixture) runTestInUnit(unit, test string) {
	f.t.Helper()
	f.startTestInUnit(unit, test)
	f.waitForTestInUnit(unit, test)
}

// waitForTestInUnit waits until the unit has exited, and checks that its test passed.
func (f *fixture) waitForTestInUnit(unit, test string) {
	f.t.Helper()
	f.waitFor(unit+" exits", func() bool {
		state := f.unitProperty(unit, "ActiveState")
		return state == "inactive" || state == "failed"
	})
	f.wantProperties(unit, map[string]string{"Result": "success"})
	invocation := "_SYSTEMD_INVOCATION_ID=" + f.unitProperty(unit, "InvocationID")
	f.waitFor("the journal says that "+test+" passed", func() bool {
		return strings.Contains(f.run("journalctl", "--no-pager", invocation), "--- PASS: "+test)
	})
}

// inSandbox reports whether this process was started by startTestInUnit.
func inSandbox() bool { return os.Getenv(sandboxEnv) != "" }

const sandboxConfig = "[[certificate]]\nname = \"registrar\"\nprofile = \"keylime-registrar\"\n"

// certParentDirs lists directories in which operators commonly keep certificates.
var certParentDirs = []string{"/data", "/etc", "/home/web", "/mnt/late", "/opt", "/root", "/srv/web server", "/tmp", "/usr/local/etc", "/usr/share", "/var/lib"}

const (
	certDirName        = "place"                  // subdirectory for the certificate in each of certParentDirs
	lateMountDir       = "/mnt/late"              // mount point that is added while the agent runs
	firstInstallMarker = scratchDir + "/first"    // created once the first certificates are installed
	restoredMarker     = scratchDir + "/put-back" // created once the directories were deleted and restored
)

// TestAgentSandboxAllowsInstallation installs, restarts and probes from within the agent's unit.
// That includes replacing Keylime's existing directory with a symlink, checking key access as the
// service's user, and requesting the restart from systemd.
//
// It then installs certificates in each of certParentDirs, none of which agent.toml named when the
// unit started. It repeats that after some directories were deleted and restored, and a file system
// was mounted. Finally, it checks that the sandbox denies access that the agent does not need.
func TestAgentSandboxAllowsInstallation(t *testing.T) {
	if inSandbox() {
		checkAgentSandbox(t)
		return
	}
	f := newFixture(t)
	f.installPackage()
	f.writeFile(configFile, sandboxConfig)
	f.createParentDirs()
	f.installFakeTPMDevice()
	chain, key := f.issue("before", x509.ExtKeyUsageServerAuth)
	f.writeFile(keylime.CertsDir+"/before.crt", string(chain))
	f.writeFile(keylime.CertsDir+"/before.key", string(key))
	f.startTestInUnit(agentService, t.Name())
	f.recreateDirs()
	f.waitForTestInUnit(agentService, t.Name())
	f.wantProperties(registrarUnit, map[string]string{"ActiveState": "active"})
	if _, err := os.Readlink(keylime.CertsDir); err != nil {
		t.Errorf("the directory was not replaced by a symlink: %v", err)
	}
	keys := map[string]uint32{"/run/omen-agent/keylime/gen-*/registrar.key": f.serviceUID("keylime")}
	for _, parent := range certParentDirs {
		keys[parent+"/"+certDirName+"/web*.key"] = 0
	}
	for path, wantUID := range keys {
		found, err := filepath.Glob(path)
		must.OK(f.t, err)
		if len(found) != 1 {
			t.Errorf("%s: %v", path, found)
			continue
		}
		info, err := os.Stat(found[0])
		must.OK(f.t, err)
		if stat, ok := info.Sys().(*syscall.Stat_t); !ok || stat.Uid != wantUID || info.Mode().Perm() != 0o600 {
			t.Errorf("%s: %v", found[0], info.Sys())
		}
	}
}

// createParentDirs creates the missing certParentDirs, and removes them when the test ends.
func (f *fixture) createParentDirs() {
	f.t.Helper()
	for _, parent := range certParentDirs {
		_, statErr := os.Stat(parent)
		must.OK(f.t, os.MkdirAll(parent, 0o755))
		f.t.Cleanup(func() {
			must.OK(f.t, os.RemoveAll(parent+"/"+certDirName))
			if statErr != nil {
				must.OK(f.t, os.RemoveAll(parent))
			}
		})
	}
}

// recreateDirs deletes some directories with installed certificates and restores them from a copy,
// as a backup tool would. It also mounts a tmpfs on lateMountDir.
func (f *fixture) recreateDirs() {
	f.t.Helper()
	f.waitFor("the first certificates are installed", func() bool { return fileExists(firstInstallMarker) })
	for _, dir := range []string{"/data", "/srv/web server", "/opt/" + certDirName, "/usr/local/etc"} {
		f.run("cp", "-a", dir, dir+".kept")
		must.OK(f.t, os.RemoveAll(dir))
		must.OK(f.t, os.Rename(dir+".kept", dir))
	}
	f.run("mount", "-t", "tmpfs", "disk", lateMountDir)
	f.t.Cleanup(func() { f.run("umount", lateMountDir) })
	f.writeFile(restoredMarker, "")
}

// installFakeTPMDevice bind-mounts /dev/null at the TPM's device path, so that the path can be
// opened.
func (f *fixture) installFakeTPMDevice() {
	f.t.Helper()
	f.writeFile(tpmNode, "")
	f.run("mount", "--bind", "/dev/null", tpmNode)
	f.t.Cleanup(func() {
		f.run("umount", tpmNode)
		must.OK(f.t, os.Remove(tpmNode))
	})
}

const tpmNode = "/dev/tpmrm0"

func (f *fixture) serviceUID(name string) uint32 {
	f.t.Helper()
	info, err := os.Stat("/var/lib/" + name)
	must.OK(f.t, err)
	stat, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		f.t.Fatal("no owner")
	}
	return stat.Uid
}

func checkAgentSandbox(t *testing.T) {
	f := &fixture{t: t, ca: testca.New(t, "Book of Omens"), installer: &install.Installer{}}
	f.mustRenew(withFakeSealedKey(f.newItem("registrar", keylime.Registrar)))
	f.installInEachDir()
	f.writeFile(firstInstallMarker, "")
	f.waitFor("the directories are restored", func() bool { return fileExists(restoredMarker) })
	f.installInEachDir()
	wantReadOnly(t, "/usr/new", "/usr/bin/new", "/usr/lib/new", "/boot/new")
	checkDeviceAccess(t)
}

// installInEachDir installs a certificate under each of certParentDirs.
func (f *fixture) installInEachDir() {
	f.t.Helper()
	for i, parent := range certParentDirs {
		name := "web" + strconv.Itoa(i)
		f.installer = &install.Installer{Set: install.Set{Name: name, Folder: parent + "/" + certDirName}}
		web := install.Item{Name: name, Profile: install.General, Usage: x509.ExtKeyUsageServerAuth, CA: f.ca.RootPEM}
		web.Chain, web.Key = f.issue(name, web.Usage)
		web.Service.Action = install.ActNone
		f.mustRenew(web)
	}
}

// wantReadOnly checks that creating each of the files fails with EROFS.
func wantReadOnly(t *testing.T, paths ...string) {
	t.Helper()
	for _, path := range paths {
		if err := os.WriteFile(path, nil, 0o600); !errors.Is(err, syscall.EROFS) {
			t.Errorf("%s: %v", path, err)
		}
	}
}

func checkDeviceAccess(t *testing.T) {
	t.Helper()
	file, err := os.OpenFile(tpmNode, os.O_RDWR, 0)
	must.OK(t, err)
	file.Close()
	if nodes, err := filepath.Glob("/dev/tpm*"); err != nil || len(nodes) != 1 {
		t.Errorf("devices %v, %v", nodes, err)
	}
	if _, err := os.Stat("/dev/kmsg"); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("/dev/kmsg is visible in the sandbox: %v", err)
	}
	if _, err := os.Stat("/sys/class"); err != nil { // sysfs is needed to detect a TPM that appears late
		t.Error(err)
	}
}

// withFakeSealedKey adds a fake sealed key to item. Package install treats sealed keys as opaque.
func withFakeSealedKey(item install.Item) install.Item {
	item.Sealed = append([]byte("sealed "), item.Key...)
	return item
}

func fakeUnseal(_ context.Context, sealed []byte, _ *x509.Certificate) (install.KeyPEM, error) {
	key, ok := bytes.CutPrefix(sealed, []byte("sealed "))
	if !ok {
		return nil, errors.New("not a fake sealed key")
	}
	return key, nil
}

// TestUnsealSandboxRestoresKeyWithoutNetwork unseals a key from within omen-agent-unseal.service,
// which cannot open network or Unix sockets.
func TestUnsealSandboxRestoresKeyWithoutNetwork(t *testing.T) {
	if inSandbox() {
		checkUnsealSandbox(t)
		return
	}
	f := newFixture(t)
	f.installPackage()
	f.writeFile(configFile, sandboxConfig)
	f.installFakeTPMDevice()
	f.installer.Open = fakeUnseal
	f.mustRenew(withFakeSealedKey(f.newItem("registrar", keylime.Registrar)))
	f.grantReadToDaemonUser(keylime.CertsDir + "/registrar.key")
	_, err := f.installer.Repair() // the daemon calls this every ten minutes
	must.OK(f.t, err)
	f.systemctl("stop", registrarUnit)
	must.OK(f.t, os.RemoveAll(install.DefaultRunDir)) // simulates a reboot
	f.createParentDirs()
	f.runTestInUnit(unsealService, t.Name())
	f.startUnits(registrarUnit)
	if f.servedSerial(registrarUnit) != f.installedSerial("registrar") {
		t.Error("the registrar does not serve the installed certificate")
	}
	if info, err := os.Stat(install.DefaultRunDir); err != nil || info.Mode().Perm() != 0o711 {
		t.Errorf("%v, %v", info, err)
	}
	// Resolve the symlink, because the user "daemon" cannot traverse /etc/keylime.
	key, err := filepath.EvalSymlinks(keylime.CertsDir + "/registrar.key")
	must.OK(f.t, err)
	f.run("setpriv", "--reuid=daemon", "--regid=daemon", "--clear-groups", "cat", key)
}

func checkUnsealSandbox(t *testing.T) {
	installer := &install.Installer{}
	unsealed, err := installer.Unseal(t.Context(), fakeUnseal)
	if err != nil || len(unsealed) != 1 {
		t.Errorf("unsealed %v: %v", unsealed, err)
	}
	for _, address := range []string{"127.0.0.1:8891", "[::1]:8891"} {
		if _, err := net.Dial("tcp", address); !errors.Is(err, syscall.EAFNOSUPPORT) {
			t.Errorf("%s: %v", address, err)
		}
	}
	if _, err := net.Dial("unix", "/run/dbus/system_bus_socket"); !errors.Is(err, syscall.EAFNOSUPPORT) {
		t.Errorf("D-Bus socket: %v", err)
	}
	for _, parent := range certParentDirs {
		if err := os.WriteFile(filepath.Join(parent, certDirName), nil, 0o600); err != nil {
			t.Error(err)
		}
	}
	wantReadOnly(t, "/usr/new", "/usr/bin/new", "/usr/lib/new", "/boot/new")
	checkDeviceAccess(t)
}
