// SPDX-License-Identifier: Apache-2.0

//go:build long || keylimeagent

package quickstart

import (
	"crypto/sha256"
	"os"
	"path/filepath"

	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/testnet"
)

const agentImage = "quay.io/keylime/keylime_agent"

// agentImageScript turns the Debian root $0 into a stand-in for Keylime's image, with the agent $1 and the
// configuration $2, and packs it as $3. Like the real image, it has other IDs for keylime and tss than a host.
// The text $4 makes each version's program differ.
const agentImageScript = `install "$1" "$0/usr/bin/keylime_agent"
echo "$4" >>"$0/usr/bin/keylime_agent"
install -D -m 0644 "$2" "$0/etc/keylime/agent.conf"
sed -i 's/^enable_revocation_notifications = .*/enable_revocation_notifications = false/' "$0/etc/keylime/agent.conf"
tcti=$(ls /usr/lib/*/libtss2-tcti-tabrmd.so.0)
for file in $tcti $(ldd "$1" $tcti 2>/dev/null | awk '$2 == "=>" {print $3}'); do
	[ -e "$0$file" ] || install -D "$file" "$0$file"
done
chroot "$0" groupmod --gid 771 tss
chroot "$0" useradd --system --uid 772 --groups tss keylime
tar -C "$0" -cf "$3" .
rm -r "$0"`

// A test host has its TPM on D-Bus, and its IMA log in a file. These settings stand in for /dev and /sys.
const (
	agentImageDropIn = "[Unit]\nWants=tpm2-abrmd.service\nAfter=tpm2-abrmd.service\n" +
		"[Service]\nEnvironment=TCTI=" + debian.ResourceManagerTCTI + "\nBindReadOnlyPaths=/run/dbus /var/lib/ima\n"
	openTPMPolicy = `<busconfig><policy context="default"><allow send_destination="com.intel.tss2.Tabrmd"/></policy></busconfig>`
)

// addNodeWithoutKeylime boots a node from the given root file system archive.
func (s *containerSite) addNodeWithoutKeylime(archive string) {
	s.node = keylimeNode{newHostFromImage(s.t, s.tools, archive, "node1")}
	s.node.WriteFile("/etc/systemd/system/keylime_agent.service.d/test-host.conf", agentImageDropIn)
	s.node.WriteFile("/etc/dbus-1/system.d/zz-open-tpm.conf", openTPMPolicy)
	s.startNode(s.node)
}

// publishAgentImage gives the server's engine a version of the stand-in image, and makes the reader choose it.
func (s *containerSite) publishAgentImage(tag string) {
	t := s.t
	root := filepath.Join(t.TempDir(), "root")
	must.OK(t, debian.Root(root).Unpack(t.Context(), s.tools.Module, "debian-root.tar"))
	nstest.Run(t, "sh", "-ec", agentImageScript, root, s.prepareAgentProgram(root), s.tools.Venv+"/share/keylime/agent.conf", s.RootDir()+"/opt/agent.tar", tag)
	s.mustRun(`podman import --change 'ENTRYPOINT ["/bin/keylime_agent"]' /opt/agent.tar ` + agentImage + ":" + tag)
	s.values["TAG"] = tag
}

// prepareAgentProgram returns the Rust agent if the run has one. Otherwise it puts the Python agent into the
// image's root, and returns a script that starts it.
func (s *containerSite) prepareAgentProgram(root string) string {
	if os.Getenv(testnet.RustAgentEnv) != "" {
		agent, _ := rustAgents(s.t)
		return agent
	}
	script, launcher := s.pythonAgent()
	must.OK(s.t, debian.Root(root).WriteFile(pythonAgentPath, script))
	must.OK(s.t, debian.Root(root).WriteFile("/opt/launcher", launcher))
	nstest.Run(s.t, "sh", "-ec", `mkdir -p "$0$1"; cp -a "$1/." "$0$1"; install -D -t "$0/usr/etc/keylime" "$1/share/keylime/logging.conf"`, root, s.tools.Venv)
	return root + "/opt/launcher"
}

// measureAgentImage imitates IMA, which logs the program's path inside the image.
func (n keylimeNode) measureAgentImage() {
	n.t.Helper()
	digest := sha256.Sum256(must.Get(os.ReadFile(n.RootDir() + "/opt/keylime-agent/usr/bin/keylime_agent"))(n.t))
	n.measureDigest("/usr/bin/keylime_agent", digest[:])
}
