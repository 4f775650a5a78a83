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
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
)

// sandboxKey is set where this binary runs as the process of a unit of the package.
const sandboxKey = "OMEN_TEST_SANDBOX"

// begins has a unit of the package run a test of this binary instead of the agent, in the
// sandbox as it is shipped. Type=exec: until a unit is started, those that come after it
// cannot be restarted.
func (m *machine) begins(unit, test string) {
	m.t.Helper()
	m.write("/etc/systemd/system/"+unit+".d/90-test.conf", `[Service]
Type=exec
RemainAfterExit=no
Restart=no
WatchdogSec=0
Environment=`+sandboxKey+`=1 `+insideKey+`=1
ExecStart=
ExecStart=`+program+` -test.v -test.run=^`+test+`$
`)
	m.systemctl("daemon-reload")
	m.systemctl("start", unit)
}

// runs is begins, until the test has passed.
func (m *machine) runs(unit, test string) {
	m.t.Helper()
	m.begins(unit, test)
	m.passes(unit, test)
}

// passes waits until the test that began in the unit has passed.
func (m *machine) passes(unit, test string) {
	m.t.Helper()
	m.await(unit+" ends", func() bool { state := m.show(unit, "ActiveState"); return state == "inactive" || state == "failed" })
	m.expect(unit, map[string]string{"Result": "success"})
	invocation := "_SYSTEMD_INVOCATION_ID=" + m.show(unit, "InvocationID")
	m.await("the journal says that "+test+" passed", func() bool {
		return strings.Contains(m.run("journalctl", "--no-pager", invocation), "--- PASS: "+test)
	})
}

// sandboxed reports that this is the process of the unit.
func sandboxed() bool { return os.Getenv(sandboxKey) != "" }

const sandboxConfig = "[[certificate]]\nname = \"registrar\"\nprofile = \"keylime-registrar\"\n"

// places are folders that people have for certificates.
var places = []string{"/data", "/etc", "/home/web", "/mnt/late", "/opt", "/root", "/srv/web server", "/tmp", "/usr/local/etc", "/usr/share", "/var/lib"}

const (
	placeSet  = "place"             // the folder of the certificate in each of them
	late      = "/mnt/late"         // a disk is mounted there while the agent runs
	firstDone = notes + "/first"    // the first certificates are installed
	putBack   = notes + "/put-back" // folders were deleted and put back since
)

// TestAgentSandbox installs, restarts and probes inside the agent's unit: Keylime's folder,
// which people filled, is exchanged for a link, keys are looked at as the service's user, and
// systemd is asked for the restart. Certificates are installed wherever they may belong, of which
// agent.toml said nothing when the unit started, and again when folders were deleted and put back,
// and a disk was mounted. Then it tries what nobody needs.
func TestAgentSandbox(t *testing.T) {
	if sandboxed() {
		inAgentSandbox(t)
		return
	}
	m := newMachine(t)
	m.installPackage()
	m.write(configFile, sandboxConfig)
	m.layPlaces()
	m.layDevice()
	chain, key := m.issue("before", x509.ExtKeyUsageServerAuth)
	m.write(keylime.CertsDir+"/before.crt", string(chain))
	m.write(keylime.CertsDir+"/before.key", string(key))
	m.begins(agentService, t.Name())
	m.restorePlaces()
	m.passes(agentService, t.Name())
	m.expect(registrarUnit, map[string]string{"ActiveState": "active"})
	if _, err := os.Readlink(keylime.CertsDir); err != nil {
		t.Errorf("the folder was not exchanged for a link: %v", err)
	}
	keys := map[string]uint32{"/run/omen-agent/keylime/gen-*/registrar.key": m.uid("keylime")}
	for _, place := range places {
		keys[place+"/"+placeSet+"/web*.key"] = 0
	}
	for path, user := range keys {
		found, err := filepath.Glob(path)
		must.OK(m.t, err)
		if len(found) != 1 {
			t.Errorf("%s: %v", path, found)
			continue
		}
		info, err := os.Stat(found[0])
		must.OK(m.t, err)
		if stat, ok := info.Sys().(*syscall.Stat_t); !ok || stat.Uid != user || info.Mode().Perm() != 0o600 {
			t.Errorf("%s: %v", found[0], info.Sys())
		}
	}
}

// layPlaces makes the folders that are not there.
func (m *machine) layPlaces() {
	m.t.Helper()
	for _, place := range places {
		_, before := os.Stat(place)
		must.OK(m.t, os.MkdirAll(place, 0o755))
		m.t.Cleanup(func() {
			must.OK(m.t, os.RemoveAll(place+"/"+placeSet))
			if before != nil {
				must.OK(m.t, os.RemoveAll(place))
			}
		})
	}
}

// restorePlaces deletes what was installed with its folder, and puts it back, as a backup does. On
// one of them it mounts another disk.
func (m *machine) restorePlaces() {
	m.t.Helper()
	m.await("the first certificates are there", func() bool { _, err := os.Stat(firstDone); return err == nil })
	for _, folder := range []string{"/data", "/srv/web server", "/opt/" + placeSet, "/usr/local/etc"} {
		m.run("cp", "-a", folder, folder+".kept")
		must.OK(m.t, os.RemoveAll(folder))
		must.OK(m.t, os.Rename(folder+".kept", folder))
	}
	m.run("mount", "-t", "tmpfs", "disk", late)
	m.t.Cleanup(func() { m.run("umount", late) })
	m.write(putBack, "")
}

// layDevice lays something at the TPM's place that can be opened.
func (m *machine) layDevice() {
	m.t.Helper()
	m.write(tpmNode, "")
	m.run("mount", "--bind", "/dev/null", tpmNode)
	m.t.Cleanup(func() {
		m.run("umount", tpmNode)
		must.OK(m.t, os.Remove(tpmNode))
	})
}

const tpmNode = "/dev/tpmrm0"

func (m *machine) uid(name string) uint32 {
	m.t.Helper()
	info, err := os.Stat("/var/lib/" + name)
	must.OK(m.t, err)
	stat, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		m.t.Fatal("no owner")
	}
	return stat.Uid
}

func inAgentSandbox(t *testing.T) {
	m := &machine{t: t, ca: testca.New(t, "Book of Omens"), installer: &install.Installer{}}
	m.renewed(sealedBy(m.item("registrar", keylime.Registrar)))
	m.fillPlaces()
	m.write(firstDone, "")
	m.await("the folders are put back", func() bool { _, err := os.Stat(putBack); return err == nil })
	m.fillPlaces()
	mayNot(t, "/usr/new", "/usr/bin/new", "/usr/lib/new", "/boot/new")
	opensDevice(t)
}

// fillPlaces installs a certificate in each of the places.
func (m *machine) fillPlaces() {
	m.t.Helper()
	for at, place := range places {
		name := "web" + strconv.Itoa(at)
		m.installer = &install.Installer{Set: install.Set{Name: name, Folder: place + "/" + placeSet}}
		web := install.Item{Name: name, Profile: install.General, Usage: x509.ExtKeyUsageServerAuth, CA: m.ca.RootPEM}
		web.Chain, web.Key = m.issue(name, web.Usage)
		web.Service.Action = install.ActNone
		m.renewed(web)
	}
}

// mayNot tries to make files where no certificate belongs.
func mayNot(t *testing.T, paths ...string) {
	t.Helper()
	for _, path := range paths {
		if err := os.WriteFile(path, nil, 0o600); !errors.Is(err, syscall.EROFS) {
			t.Errorf("%s: %v", path, err)
		}
	}
}

func opensDevice(t *testing.T) {
	t.Helper()
	file, err := os.OpenFile(tpmNode, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	file.Close()
	if nodes, err := filepath.Glob("/dev/tpm*"); err != nil || len(nodes) != 1 {
		t.Errorf("devices %v, %v", nodes, err)
	}
	if _, err := os.Stat("/dev/kmsg"); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the kernel's log is there: %v", err)
	}
	if _, err := os.Stat("/sys/class"); err != nil { // by it a TPM that comes later is known
		t.Error(err)
	}
}

// sealedBy seals nothing: install does not care how a key is sealed.
func sealedBy(item install.Item) install.Item {
	item.Sealed = append([]byte("sealed "), item.Key...)
	return item
}

func openSealed(_ context.Context, text []byte, _ *x509.Certificate) (install.KeyPEM, error) {
	key, found := bytes.CutPrefix(text, []byte("sealed "))
	if !found {
		return nil, errors.New("not sealed here")
	}
	return key, nil
}

// TestUnsealSandbox puts a key back inside the unit of the unsealing, which has neither
// network nor sockets.
func TestUnsealSandbox(t *testing.T) {
	if sandboxed() {
		inUnsealSandbox(t)
		return
	}
	m := newMachine(t)
	m.installPackage()
	m.write(configFile, sandboxConfig)
	m.layDevice()
	m.installer.Open = openSealed
	m.renewed(sealedBy(m.item("registrar", keylime.Registrar)))
	m.allow(keylime.CertsDir + "/registrar.key")
	_, err := m.installer.Repair() // as omen-agent run does every ten minutes
	must.OK(m.t, err)
	m.systemctl("stop", registrarUnit)
	must.OK(m.t, os.RemoveAll(install.DefaultRunDir)) // as a reboot does
	m.layPlaces()
	m.runs(unsealService, t.Name())
	m.start(registrarUnit)
	if m.served(registrarUnit) != m.installed("registrar") {
		t.Error("the registrar does not serve what is installed")
	}
	if info, err := os.Stat(install.DefaultRunDir); err != nil || info.Mode().Perm() != 0o711 {
		t.Errorf("%v, %v", info, err)
	}
	key, err := filepath.EvalSymlinks(keylime.CertsDir + "/registrar.key") // others may not pass /etc/keylime
	must.OK(m.t, err)
	m.run("setpriv", "--reuid=daemon", "--regid=daemon", "--clear-groups", "cat", key)
}

func inUnsealSandbox(t *testing.T) {
	installer := &install.Installer{}
	opened, err := installer.Unseal(t.Context(), openSealed)
	if err != nil || len(opened) != 1 {
		t.Errorf("unsealed %v: %v", opened, err)
	}
	for _, address := range []string{"127.0.0.1:8891", "[::1]:8891"} {
		if _, err := net.Dial("tcp", address); !errors.Is(err, syscall.EAFNOSUPPORT) {
			t.Errorf("%s: %v", address, err)
		}
	}
	if _, err := net.Dial("unix", "/run/dbus/system_bus_socket"); !errors.Is(err, syscall.EAFNOSUPPORT) {
		t.Errorf("the bus: %v", err)
	}
	for _, place := range places {
		if err := os.WriteFile(filepath.Join(place, placeSet), nil, 0o600); err != nil {
			t.Error(err)
		}
	}
	mayNot(t, "/usr/new", "/usr/bin/new", "/usr/lib/new", "/boot/new")
	opensDevice(t)
}
