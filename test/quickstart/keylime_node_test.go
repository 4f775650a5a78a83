// SPDX-License-Identifier: Apache-2.0

//go:build long || keylimeagent || vm

package quickstart

import (
	"cmp"
	"crypto/sha1"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nspawn"
)

// imaList replaces the kernel's measurement list, which a container shares with its host.
const imaList = "/var/lib/ima/ascii_runtime_measurements"

// imaListConfig makes a Keylime agent read imaList.
const imaListConfig = "[agent]\nima_ml_path = \"" + imaList + "\"\n"

// bootFiles are measured at every boot. The runtime policy allows only these.
var bootFiles = []string{"boot_aggregate", "/usr/bin/true"}

// A keylimeNode is a host with both Rust agents, which are built from source.
// Omen and Keylime share its TPM through tpm2-abrmd.
type keylimeNode struct{ *debianHost }

// rustAgents returns the paths of the pull agent and the push agent.
func rustAgents(t *testing.T) (pull, push string) {
	t.Helper()
	pull = os.Getenv("KEYLIME_AGENT")
	if pull == "" {
		t.Fatal("no agent to test: make test-keylime-agent KEYLIME_AGENT=/path/to/keylime_agent")
	}
	push = cmp.Or(os.Getenv("KEYLIME_PUSH_AGENT"), filepath.Join(filepath.Dir(pull), "keylime_push_model_agent"))
	for _, path := range []string{pull, push} {
		if _, err := os.Stat(path); err != nil {
			t.Fatalf("%v: set KEYLIME_AGENT and KEYLIME_PUSH_AGENT to the absolute paths of the Rust agents", err)
		}
	}
	return pull, push
}

// addNode boots a node that the server reaches over SSH, and installs omen-agent's package. No
// Keylime unit is enabled on it.
func (e *keylimeEnv) addNode(name string) keylimeNode {
	e.t.Helper()
	n := e.addNodeWithoutOmen(name)
	n.mustRun("dpkg --install packages/omen-agent_*_amd64.deb")
	return n
}

// addNodeWithoutOmen is like addNode, but does not install omen-agent.
func (e *keylimeEnv) addNodeWithoutOmen(name string) keylimeNode {
	e.t.Helper()
	pull, push := rustAgents(e.t)
	return e.bootNode(name, pull+":/usr/bin/keylime_agent", push+":/usr/bin/keylime_push_model_agent")
}

// bootNode boots a node with the given read-only bind mounts.
func (e *keylimeEnv) bootNode(name string, binds ...string) keylimeNode {
	t := e.t
	t.Helper()
	n := keylimeNode{newHost(t, e.tools, name, append(binds, e.tools.Venv)...)}
	root := n.RootFS()
	must.OK(t, root.InstallKeylime(e.tools.Venv))
	must.OK(t, root.PrepareRustAgents())
	n.WriteFile("/etc/keylime/agent.conf.d/10-ima.conf", imaListConfig)
	e.startNode(n)
	return n
}

// startNode gives a prepared node its TPM's resource manager, its address and the operator's key, and boots it.
func (e *keylimeEnv) startNode(n keylimeNode) {
	t := e.t
	t.Helper()
	root := n.RootFS()
	must.OK(t, root.InstallResourceManager(t.Context(), nspawn.TPMSocket(n.tpm)))
	n.useResourceManager()
	n.WriteFile("/etc/systemd/system/network.service", fmt.Sprintf(networkUnit, hostAddress(n.name)))
	must.OK(t, root.Chroot(t.Context(), "sh", "-ec", "systemd-sysusers; systemctl enable network.service; systemctl disable nginx.service"))
	n.writePrivateFile("/root/.ssh/authorized_keys", e.sshKey)
	n.powerOn()
	logOnFailure(n.debianHost)
	e.mustRun("ssh-keyscan -t ed25519 " + n.name + " " + hostAddress(n.name) + " >>.ssh/known_hosts")
}

// useResourceManager writes an agent.toml that makes omen-agent reach the TPM through tpm2-abrmd.
func (n keylimeNode) useResourceManager() {
	n.t.Helper()
	n.WriteFile("/etc/omen-agent/agent.toml", "[tpm]\ndevice = \"unix:"+debian.ResourceManagerSocket+"\"\n")
}

// powerOn boots the node with a fresh measurement list.
func (n keylimeNode) powerOn() {
	n.t.Helper()
	n.resetMeasurements()
	n.boot()
}

// resetMeasurements resets the TPM and the measurement list, and measures bootFiles.
func (n keylimeNode) resetMeasurements() {
	n.t.Helper()
	// Without TPM2_Shutdown, the TPM would report its clock as unsafe for a while after the reboot.
	_, err := tpm2.Shutdown{ShutdownType: tpm2.TPMSUClear}.Execute(n.tpm)
	must.OK(n.t, err)
	must.OK(n.t, n.tpm.Reboot())
	n.WriteFile(imaList, "")
	for _, path := range bootFiles {
		n.measure(path)
	}
}

// powerOff stops the node.
func (n keylimeNode) powerOff() {
	n.t.Helper()
	must.OK(n.t, n.PowerOff())
}

// violatePolicy measures a file that the runtime policy does not allow.
func (n keylimeNode) violatePolicy() {
	n.t.Helper()
	n.measure("/tmp/miner")
}

// measure imitates IMA's handling of an executed file: it appends an ima-ng entry to the
// measurement list, and then extends PCR 10.
func (n keylimeNode) measure(path string) {
	n.t.Helper()
	n.measureDigest(path, fileDigest(path))
}

// measureInstalled is like measure, for a file that exists on the node.
func (n keylimeNode) measureInstalled(path string) {
	n.t.Helper()
	digest := sha256.Sum256(must.Get(os.ReadFile(filepath.Join(n.RootDir(), path)))(n.t))
	n.measureDigest(path, digest[:])
}

func (n keylimeNode) measureDigest(path string, digest []byte) {
	n.t.Helper()
	var entry []byte
	for _, field := range []string{"sha256:\x00" + string(digest), path + "\x00"} {
		entry = binary.LittleEndian.AppendUint32(entry, uint32(len(field)))
		entry = append(entry, field...)
	}
	list, err := os.OpenFile(filepath.Join(n.RootDir(), imaList), os.O_WRONLY|os.O_APPEND, 0)
	must.OK(n.t, err)
	_, err = fmt.Fprintf(list, "10 %x ima-ng sha256:%x %s\n", sha1.Sum(entry), digest, path)
	must.OK(n.t, err)
	must.OK(n.t, list.Close())
	extended := sha256.Sum256(entry)
	must.OK(n.t, n.tpm.Extend(10, tpm2.TPMAlgSHA256, extended[:]))
}

// fileContent returns the made-up content of a measured file.
func fileContent(path string) string { return "the content of " + path }

// fileDigest returns the digest of fileContent.
func fileDigest(path string) []byte {
	digest := sha256.Sum256([]byte(fileContent(path)))
	return digest[:]
}

// configureManually writes the settings that a pull agent needs without Omen, followed by extra.
// The agent's UUID is derived from its EK.
func (n keylimeNode) configureManually(extra string) {
	n.t.Helper()
	n.WriteFile("/etc/keylime/agent.conf.d/20-site.conf", fmt.Sprintf(
		"[agent]\nuuid = \"hash_ek\"\nip = %[1]q\ncontact_ip = %[1]q\nregistrar_ip = %[2]q\n%[3]s", hostAddress(n.name), hostAddress("bao"), extra))
}

// uuid waits until the node's agent has registered in this boot, and returns its UUID.
func (n keylimeNode) uuid() string {
	n.t.Helper()
	return strings.Fields(n.waitForSuccess("journalctl -b -o cat -u 'keylime_*agent.service' | grep -o 'Agent [0-9a-f-]* activated'"))[1]
}
