// SPDX-License-Identifier: Apache-2.0

//go:build vm && keylimeagent

package quickstart

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

const (
	programsImageName = "debian-13-programs"
	// checkedPrograms is what "omen host" prints about a host that has its own policy.
	checkedPrograms = "programs checked"
)

// A programsSite is the site of the quick start, with its own apt repositories. Its server runs Keylime under Podman.
type programsSite struct {
	*site
	// second is a container with the guest's packages. The test imitates its IMA log.
	second keylimeNode
}

// newProgramsSite boots a server and a guest, and attests the guest's identity.
func newProgramsSite(t *testing.T) *programsSite {
	t.Helper()
	if os.Getenv(testnet.RustAgentEnv) == "" {
		t.Fatal("no agent to test: make test-vm GUESTS=programs KEYLIME_AGENT=/path/to/keylime_agent")
	}
	s := &programsSite{site: &site{keylimeEnv: newContainerServer(t, "podman").keylimeEnv, policy: checkedPrograms}}
	key := s.createRepositories(guestImage{name: programsImageName})
	s.WriteFile("/etc/apt/sources.list", "")
	s.WriteFile("/etc/apt/sources.list.d/site.sources", aptSource("release")+"\n"+aptSource("updates"))
	s.WriteFile("/etc/omen-agent/package-sources.d/vendor.sources", aptSource("vendor"))
	s.WriteFile("/etc/omen-agent/package-sources.d/unsigned.sources", unsignedSource)
	s.useOlderAgentPackage()
	s.mustRun("dpkg --install omen_*.deb && omen-setup keylime-servers")

	s.guest = s.addGuest("node1", programsImage(key))
	if s.guest.emulated { // a quote every two seconds would take much of its time
		s.WriteFile("/etc/keylime/verifier.conf.d/10-slow.conf", "[verifier]\nquote_interval = 4\n")
	}
	// Under emulation, these two add most of a minute to each run of apt.
	s.guest.mustRun("rm /etc/apt/apt.conf.d/20listchanges /var/lib/man-db/auto-update")
	s.mustRun("ssh-keyscan -t ed25519 node1 >>.ssh/known_hosts")
	s.publishSmallAgentImage("first")
	s.mustRun("omen-setup keylime-agent --tag first node1")
	s.enrolGuest()
	s.pollFaster()
	s.follow(quarantineGuide, "Turn on automatic quarantine")
	return s
}

// programsImage returns the image of test/setup/programs-image.sh, whose apt trusts the given key.
func programsImage(key string) guestImage {
	const seed = "/var/lib/cloud/seed/nocloud/"
	return guestImage{
		name: programsImageName,
		// The test decides when apt runs. The other units only cost time under emulation.
		maskedUnits: strings.Fields(`apt-daily.timer apt-daily-upgrade.timer apt-listchanges.timer man-db.timer e2scrub_reap.service
			networking.service nginx.service modprobe@.service systemd-binfmt.service systemd-timesyncd.service wtmpdb-update-boot.service
			dev-hugepages.mount sys-kernel-debug.mount sys-kernel-tracing.mount ldconfig.service systemd-journal-catalog-update.service`),
		files: map[string]string{
			// An empty file masks a generator. Without PAM, a login starts no user manager.
			"/etc/systemd/system-generators/systemd-ssh-generator":      "",
			"/etc/systemd/system-generators/systemd-gpt-auto-generator": "",
			"/etc/ssh/sshd_config.d/no-pam.conf":                        "UsePAM no\n",
			"/etc/systemd/network/lan.network.d/no-ipv6.conf":           "[Network]\nIPv6AcceptRA=no\n",

			repositoryKey:                          key,
			"/etc/apt/sources.list.d/site.sources": aptSource("release") + "\n" + aptSource("updates"),
			"/etc/apt/apt.conf.d/60site":           `Unattended-Upgrade::Origins-Pattern { "site=bao.example.test"; };` + "\n",

			seed + "meta-data":      "instance-id: node1\n",
			seed + "network-config": "config: disabled\n",
			seed + "user-data": "#cloud-config\nusers: []\ndisable_root: false\nssh_deletekeys: false\nssh_genkeytypes: [ed25519]\n" +
				"apt: {preserve_sources_list: true}\ngrowpart: {mode: \"off\"}\nruncmd: [touch /run/runcmd-done]\n",
		},
	}
}

// smallAgentImageScript packs a stand-in for Keylime's image as $3, from the new directory $0. It has only the Rust
// agent $1, its libraries and its configuration $2, because an emulated guest takes minutes to unpack a whole system.
// The text $4 makes each version's program differ.
const smallAgentImageScript = `install -D "$1" "$0/usr/bin/keylime_agent"
strip "$0/usr/bin/keylime_agent"
echo "$4" >>"$0/usr/bin/keylime_agent"
install -D -m 0644 "$2" "$0/etc/keylime/agent.conf"
sed -i 's/^enable_revocation_notifications = .*/enable_revocation_notifications = false/' "$0/etc/keylime/agent.conf"
mkdir "$0/usr/lib" "$0/usr/lib64" "$0/var"
ln -s usr/bin usr/lib usr/lib64 "$0"
ln -s ../run "$0/var/"
tctis=$(ls /usr/lib/*/libtss2-tcti-device.so.0 /usr/lib/*/libtss2-tcti-tabrmd.so.0)
install -D -t "$0/usr/lib/x86_64-linux-gnu" $tctis $(ldd "$1" $tctis | awk '$2 == "=>" {print $3}' | sort -u)
install /lib64/ld-linux-x86-64.so.2 "$0/usr/lib64"
tar -C "$0" -cf "$3" .`

// publishSmallAgentImage gives the server's Podman a version of the Keylime agent's image.
func (s *programsSite) publishSmallAgentImage(tag string) {
	s.t.Helper()
	root := filepath.Join(s.t.TempDir(), "root")
	config := s.tools.Venv + "/share/keylime/agent.conf"
	runLocally(s.t, "sh", "-ec", smallAgentImageScript, root, os.Getenv(testnet.RustAgentEnv), config, s.RootDir()+"/opt/agent.tar", tag)
	s.mustRun(`podman import --change 'ENTRYPOINT ["/bin/keylime_agent"]' /opt/agent.tar ` + agentImage + ":" + tag)
}

// bootSecondHost boots a container from the guest's image, with the Keylime agent and without omen-agent.
func (s *programsSite) bootSecondHost() {
	s.t.Helper()
	s.second = keylimeNode{newHostFromImage(s.t, s.tools, programsImageName+"/root.tar", "node2")}
	for path, content := range map[string]string{
		"/etc/systemd/system/keylime_agent.service.d/test-host.conf": agentImageDropIn,
		"/etc/dbus-1/system.d/zz-open-tpm.conf":                      openTPMPolicy,
		"/etc/keylime/agent.conf.d/10-ima.conf":                      imaListConfig,
		"/etc/apt/sources.list":                                      "",
		"/etc/apt/sources.list.d/site.sources":                       aptSource("vendor") + "\n" + aptSource("release"),
		repositoryKey:                                                string(must.Get(os.ReadFile(s.RootDir() + repositoryKey))(s.t)),
	} {
		s.second.WriteFile(path, content)
	}
	must.OK(s.t, s.second.RootFS().Chroot(s.t.Context(), "sh", "-ec",
		"chmod 644 /etc/hostname /etc/resolv.conf; systemctl mask apt-daily.timer apt-daily-upgrade.timer"))
	// The image has no TPM libraries, and tpm2-abrmd loads this one at run time.
	runLocally(s.t, "install", "-t", s.second.RootDir()+"/usr/lib/x86_64-linux-gnu", "/usr/lib/x86_64-linux-gnu/libtss2-tcti-swtpm.so.0")
	s.startNode(s.second)
	s.mustRun("omen-setup keylime-agent --tag first node2")
}

// allowSecondHostsFixtures adds what the container has in place of a kernel: the made-up content of bootFiles, and
// the TPM's resource manager. Only those programs are newer than the image.
func (s *programsSite) allowSecondHostsFixtures() {
	s.t.Helper()
	checksums := s.second.mustRun("find /etc /usr -type f -executable -newer /var/lib/dpkg/status -exec sha256sum {} +")
	s.WriteFile("/root/fixtures.sha256", fmt.Sprintf("%s\n%x  /usr/bin/true\n", checksums, fileDigest("/usr/bin/true")))
	s.mustRun("omen runtime-policy add " + keylimestate.LocalPolicy + " fixtures.sha256")
}

// programsOf returns the controller's answer to a host's package list.
func (s *programsSite) programsOf(host string) keylimestate.Programs {
	s.t.Helper()
	return s.waitForPrograms(host, func(keylimestate.Programs) bool { return true })
}

func (s *programsSite) waitForPrograms(host string, done func(keylimestate.Programs) bool) keylimestate.Programs {
	s.t.Helper()
	var answer keylimestate.Programs
	s.pollSlowly("bao read -format=json "+keylimestate.PackagesPath("auth/tpm", host), func(output string, _ bool) bool {
		var response struct{ Data keylimestate.PackageStatus }
		if json.Unmarshal([]byte(output), &response) != nil || response.Data.Answer == nil {
			return false
		}
		answer = *response.Data.Answer
		return done(answer)
	})
	return answer
}

func (s *programsSite) waitUntilChecked(host string) {
	s.t.Helper()
	s.waitForPrograms(host, func(p keylimestate.Programs) bool { return p.IsAssigned() })
}

// countDigests returns how many digests the verifier's policy for the guest has for the paths with a prefix.
func (s *programsSite) countDigests(prefix string) (count int) {
	s.t.Helper()
	name := s.runAndMatch("0", "omen host node1 --output json", keylimestate.HostPolicyPrefix+"[0-9a-f]+")
	var response struct {
		Results struct {
			Policy string `json:"runtime_policy"`
		}
	}
	must.OK(s.t, json.Unmarshal([]byte(s.mustRun(tenantCurlCommand+"https://127.0.0.1:8881/v2.6/allowlists/"+name)), &response))
	var policy struct{ Digests map[string][]string }
	must.OK(s.t, json.Unmarshal([]byte(response.Results.Policy), &policy))
	for path, digests := range policy.Digests {
		if strings.HasPrefix(path, prefix) {
			count += len(digests)
		}
	}
	return count
}

func (s *programsSite) waitUntilPruned(prefix string, want int) {
	s.t.Helper()
	s.pollSlowly("echo waiting for a prune of "+prefix, func(string, bool) bool { return s.countDigests(prefix) == want })
}
