// SPDX-License-Identifier: Apache-2.0

//go:build long

package install

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/testca"
)

// These tests run the real Keylime verifier, registrar and tenant, with their real paths and ports,
// in private namespaces.

// newKeylimeHost returns a host that uses this machine's root directory, with private overlays on
// the directories that are written. It adds a keylime user and Keylime's stock configuration files.
func newKeylimeHost(t *testing.T) *testHost {
	t.Helper()
	python := venvPath(t)
	layers := newTmpfs(t)
	nstest.MountOverlay(t, "/etc", layers+"/etc")
	nstest.MountOverlay(t, "/var/lib", layers+"/lib")
	nstest.MountOverlay(t, "/var/log", layers+"/log")
	nstest.Mount(t, "tmpfs", "/run", "tmpfs", 0, "mode=0755")
	h := &testHost{t: t, root: "/", ca: testca.New(t, "book"), ports: map[string]int{keylime.Verifier: 8881, keylime.Registrar: 8891}, programs: map[string]string{}}
	h.installer = &Installer{}
	h.appendFile("etc/passwd", "keylime:x:4711:4712::/var/lib/keylime:/bin/false\n")
	h.appendFile("etc/group", "keylime:x:4712:\n")
	h.mkdir("var/lib/keylime")
	h.chown("var/lib/keylime", serviceUID)
	// Keylime's tmpfiles.d entry normally creates this directory. Without it, Keylime falls back to
	// /tmp.
	must.OK(t, os.Mkdir("/run/keylime", 0o700))
	h.chown("run/keylime", serviceUID)
	for _, name := range []string{"verifier", "registrar", "tenant", "logging", "ca"} {
		content, err := os.ReadFile(python + "/share/keylime/" + name + ".conf")
		must.OK(t, err)
		h.write("etc/keylime/"+name+".conf", string(content), 0o444)
	}
	for _, name := range []string{"keylime_verifier", "keylime_registrar", "keylime_tenant", "python"} {
		h.programs[name] = python + "/bin/" + name
	}
	return h
}

func (h *testHost) appendFile(name, content string) {
	h.t.Helper()
	file, err := os.OpenFile(h.path(name), os.O_WRONLY|os.O_APPEND, 0)
	must.OK(h.t, err)
	_, err = io.WriteString(file, content)
	must.OK(h.t, err)
	must.OK(h.t, file.Close())
}

// keylimeItems is like allItems, but starts the real Keylime services instead of fakes.
func (h *testHost) keylimeItems() []Item {
	items := h.allItems()
	for i := range items {
		program := map[string]string{keylime.Verifier: "verifier", keylime.Registrar: "registrar"}[items[i].Profile]
		if program == "" {
			continue
		}
		items[i].Service = Service{Start: []string{h.programs["keylime_"+program]}, Log: "/var/log/keylime-" + program + ".log"}
	}
	return items
}

// dumpLogsOnFailure prints the end of each service's log if the test has failed.
func (h *testHost) dumpLogsOnFailure() {
	for _, name := range []string{"verifier", "registrar"} {
		if content, err := os.ReadFile("/var/log/keylime-" + name + ".log"); err == nil && h.t.Failed() {
			h.t.Logf("%s:\n%s", name, content[max(0, len(content)-3000):])
		}
	}
}

func (h *testHost) checkVerified(items []Item) {
	h.t.Helper()
	for _, finding := range h.installer.Verify(h.t.Context(), items) {
		if finding.Err != nil {
			h.t.Errorf("%s: %s: %v", finding.Certificate, finding.Check, finding.Err)
		}
	}
	for _, profile := range []string{keylime.Verifier, keylime.Registrar} {
		if h.servedSerial(profile) != h.installedSerial(strings.TrimPrefix(profile, "keylime-")) {
			h.t.Errorf("%s does not serve what is installed", profile)
		}
	}
}

// checkTenant checks that the real keylime_tenant can query both the verifier and the registrar.
func (h *testHost) checkTenant() {
	h.t.Helper()
	for _, command := range []string{"cvlist", "reglist"} {
		output, err := exec.Command(h.programs["keylime_tenant"], "-c", command, "-v", "127.0.0.1", "-vp", "8881", "-r", "127.0.0.1", "-rp", "8891").CombinedOutput()
		if err != nil || !strings.Contains(string(output), `"uuids": []`) {
			h.t.Errorf("keylime_tenant -c %s: %v\n%s", command, err, output)
		}
	}
}

// checkOptions runs Keylime's own configuration parser as the service user, and checks the TLS
// options that it finds.
func (h *testHost) checkOptions() {
	h.t.Helper()
	const script = `
from keylime import config, web_util
for component, client in (("verifier", False), ("verifier", True), ("registrar", False), ("tenant", True)):
    (cert, key, ca, password), verify = web_util.get_tls_options(component, is_client=client)
    open(key).close()
    print("=", component, client, cert, key, ca, password, verify)
for component in ("verifier", "tenant"):
    print("=", component, config.getboolean(component, "enable_agent_mtls"))
`
	command := exec.Command(h.programs["python"], "-c", script)
	command.Env = []string{"PATH=/usr/bin:/bin"}
	command.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: serviceUID, Gid: 4712}}
	output, err := command.Output()
	const want = `verifier False /etc/keylime/certs/verifier.crt /etc/keylime/certs/verifier.key ['/etc/keylime/certs/clients-ca.crt'] None True
verifier True /etc/keylime/certs/verifier-client.crt /etc/keylime/certs/verifier-client.key ['/etc/keylime/certs/ca.crt'] None True
registrar False /etc/keylime/certs/registrar.crt /etc/keylime/certs/registrar.key ['/etc/keylime/certs/clients-ca.crt'] None True
tenant True /etc/keylime/certs/tenant.crt /etc/keylime/certs/tenant.key ['/etc/keylime/certs/ca.crt'] None True
verifier True
tenant True
`
	got := ""
	for line := range strings.Lines(string(output)) { // skip the log lines that Keylime also writes to stdout
		if value, ok := strings.CutPrefix(line, "= "); ok {
			got += value
		}
	}
	if err != nil || got != want {
		h.t.Errorf("Keylime reads (%v):\n%s", err, output)
	}
}

func TestInstallWithRealKeylime(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	h := newKeylimeHost(t)
	defer h.dumpLogsOnFailure()
	must.OK(t, h.renew(h.keylimeItems()...))
	h.checkVerified(h.keylimeItems())
	h.checkTenant()
	h.checkClientRejection()
	h.checkOptions()
}

// editMainConfig changes settings in a main configuration file as an operator would: it adds a
// comment after each value and leaves a backup file next to the original.
func (h *testHost) editMainConfig(component string, settings [][2]string) {
	h.t.Helper()
	name := "etc/keylime/" + component + ".conf"
	content := h.read(name)
	h.write(name+".backup-20260210", content, 0o444)
	for _, setting := range settings {
		pattern := regexp.MustCompile(`(?m)^` + setting[0] + ` = (.*)$`)
		if !pattern.MatchString(content) {
			h.t.Fatalf("%s has no %s", name, setting[0])
		}
		content = pattern.ReplaceAllString(content, fmt.Sprintf("%s = %-22s # Changed from: $1", setting[0], setting[1]))
	}
	h.write(name, content, 0o444)
}

// TestAdoptManuallyConfiguredKeylime starts from a typical manual setup. The services were started
// from a shell as root and still run with their earlier configuration, the main files have comments
// after their values, and the CA file lacks the root certificate.
func TestAdoptManuallyConfiguredKeylime(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	h := newKeylimeHost(t)
	defer h.dumpLogsOnFailure()
	h.chown("var/lib/keylime", 0)
	h.chown("run/keylime", 0)
	h.startManually("verifier") // the verifier creates the CA that the registrar needs
	h.waitForListener("127.0.0.1:8881")
	h.startManually("registrar")
	h.waitForListener("127.0.0.1:8891")
	h.editMainConfig("verifier", [][2]string{
		{"enable_agent_mtls", "True"}, {"tls_dir", "/etc/keylime/certs"}, {"server_key", "verifier.key"}, {"server_cert", "verifier.crt"},
		{"client_key", "verifier.key"}, {"client_cert", "verifier.crt"}, {"trusted_client_ca", "ca.crt"}, {"trusted_server_ca", "ca.crt"},
	})
	h.editMainConfig("registrar", [][2]string{
		{"tls_dir", "/etc/keylime/certs"}, {"server_key", "registrar.key"}, {"server_cert", "registrar.crt"}, {"trusted_client_ca", "ca.crt"},
	})
	h.writeManualSetup()
	files := h.dirContents("etc/keylime/certs")

	must.OK(t, h.renew(h.keylimeItems()...))
	h.checkAdopted(files)
	h.checkVerified(h.keylimeItems())
	if _, uid := h.modeAndOwner(keylimeLiveDir + "/verifier.key"); uid != 0 {
		t.Errorf("the key belongs to %d, the verifier runs as root", uid)
	}
	if log := h.read("var/log/keylime-verifier.log"); !strings.HasPrefix(log, "started by hand") {
		t.Error("the log was replaced")
	}
}

// startManually starts a Keylime service like "nohup keylime_verifier >
// /var/log/keylime-verifier.log 2>&1 &".
func (h *testHost) startManually(program string) {
	h.t.Helper()
	log, err := os.OpenFile("/var/log/keylime-"+program+".log", os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	must.OK(h.t, err)
	defer log.Close()
	_, err = io.WriteString(log, "started by hand\n")
	must.OK(h.t, err)
	command := exec.Command("/usr/bin/nohup", h.programs["keylime_"+program])
	command.Stdout, command.Stderr = log, log
	must.OK(h.t, command.Start())
	go func() { _ = command.Wait() }() // reap the process when it exits
}

// checkClientRejection checks that the real verifier and registrar reject clients that have no
// certificate, or only a server certificate. Both services complete a handshake without a client
// certificate, which probe.CheckRequiresClientCert must not mistake for a rejection.
func (h *testHost) checkClientRejection() {
	h.t.Helper()
	passed := map[string]bool{}
	for _, finding := range h.installer.Verify(h.t.Context(), h.keylimeItems()) {
		passed[finding.Certificate+": "+finding.Check] = finding.Err == nil
	}
	for _, name := range []string{"verifier", "registrar"} {
		for _, check := range []string{servedCheck, anonymousClientCheck, serverCertAsClientCheck, clientCertCheck} {
			if !passed[name+": "+check] {
				h.t.Errorf("%s: %s: not asked, or wrong", name, check)
			}
		}
		leaf, err := keypair.ParseCertificates([]byte(h.read(keylimeLiveDir + "/" + name + ".crt")))
		must.OK(h.t, err)
		address := net.JoinHostPort("127.0.0.1", strconv.Itoa(h.port("keylime-"+name)))
		target := probe.Target{Address: address, Leaf: leaf[0], Bundle: h.ca.Bundle()}
		if err := probe.CheckRequiresClientCert(h.t.Context(), target); !errors.Is(err, probe.ErrOpen) {
			h.t.Errorf("%s demands a certificate in the handshake: %v", name, err)
		}
	}
}
