// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/system/unitfile"
	"funlab.casa/omen/internal/testutil/must"
)

// writeUnitFiles creates files below root. Content of the form "->target" creates a symlink
// instead.
func writeUnitFiles(t *testing.T, root string, files map[string]string) {
	t.Helper()
	for name, text := range files {
		path := filepath.Join(root, name)
		must.OK(t, os.MkdirAll(filepath.Dir(path), 0o755))
		if target, isSymlink := strings.CutPrefix(text, "->"); isSymlink {
			must.OK(t, os.Symlink(target, path))
			continue
		}
		must.OK(t, os.WriteFile(path, []byte(text), 0o644))
	}
}

// baseUnitFiles holds the unit files that determine the boot order on a typical host.
var baseUnitFiles = map[string]string{
	"usr/lib/systemd/system/network-online.target":   "[Unit]\nAfter=network.target\n",
	"usr/lib/systemd/system/network.target":          "[Unit]\nAfter=network-pre.target\n",
	"usr/lib/systemd/system/basic.target":            "[Unit]\nAfter=sysinit.target sockets.target\n",
	"usr/lib/systemd/system/omen-agent.service":      "[Unit]\nAfter=network-online.target\nAfter=omen-agent-unseal.service\nBefore=keylime_agent.service\n",
	"usr/lib/systemd/system/keylime_agent.service":   "[Unit]\nAfter=network-online.target\n",
	"usr/lib/systemd/system/multi-user.target":       "[Unit]\nAfter=basic.target\n",
	"usr/lib/systemd/system/nss-lookup.target":       "[Unit]\n",
	"etc/systemd/system/multi-user.target.wants/x":   "->/usr/lib/systemd/system/nginx.service",
	"usr/lib/systemd/system/nginx.service":           "[Unit]\nAfter=network-online.target\n",
	"usr/lib/systemd/system/" + unitfile.Unseal:      "[Unit]\nDefaultDependencies=no\nAfter=local-fs.target\nBefore=omen-agent.service\n",
	"usr/lib/systemd/system/local-fs.target":         "[Unit]\nDefaultDependencies=no\n",
	"usr/lib/systemd/system/wpa_supplicant.service":  "[Unit]\nBefore=network.target\nAfter=dbus.service\nWants=network.target\n",
	"usr/lib/systemd/system/wpa_supplicant@.service": "[Unit]\nBefore=network.target\n",
	"usr/lib/systemd/system/named.service":           "[Unit]\nAfter=network.target\nWants=nss-lookup.target\nBefore=nss-lookup.target\n",
}

// TestShortestPathToAgent checks which units are ordered before the agent, which itself waits for
// the network.
func TestShortestPathToAgent(t *testing.T) {
	for name, tc := range map[string]struct {
		extraFiles map[string]string
		unit       string
		want       string // expected path, space-separated; "" if none
	}{
		"ordinary service":             {nil, "nginx.service", ""},
		"missing unit":                 {nil, "apache2.service", ""},
		"unit ordered after the agent": {nil, "keylime_agent.service", ""},
		"a name server":                {nil, "named.service", ""},
		"before the network":           {nil, "wpa_supplicant.service", "wpa_supplicant.service network.target network-online.target omen-agent.service"},
		"an instance":                  {nil, "wpa_supplicant@wlan0.service", "wpa_supplicant@wlan0.service network.target network-online.target omen-agent.service"},
		"alias": {map[string]string{"etc/systemd/system/wifi.service": "->/usr/lib/systemd/system/wpa_supplicant.service"},
			"wifi.service", "wpa_supplicant.service network.target network-online.target omen-agent.service"},
		"transitively before the network": {map[string]string{"etc/systemd/system/vpn.service": "[Unit]\nBefore=\\\n  net%i.service wpa_supplicant.service\n"},
			"vpn.service", "vpn.service wpa_supplicant.service network.target network-online.target omen-agent.service"},
		"ordered by another unit's After": {map[string]string{"etc/systemd/system/net.service": "[Unit]\nAfter=vpn.service\nBefore=network.target\n"},
			"vpn.service", "vpn.service net.service network.target network-online.target omen-agent.service"},
		"a drop-in": {map[string]string{"etc/systemd/system/nginx.service.d/early.conf": "[Unit]\nBefore=network-online.target\n"},
			"nginx.service", "nginx.service network-online.target omen-agent.service"},
		"malformed line": {map[string]string{"etc/systemd/system/vpn.service": "[Unit]\nthis is no setting\nBefore=network.target\n"},
			"vpn.service", "vpn.service network.target network-online.target omen-agent.service"},
		"drop-in of a template": {map[string]string{"etc/systemd/system/vpn@.service": "[Unit]\n", "etc/systemd/system/vpn@.service.d/a.conf": "[Unit]\nBefore=net@%i.service\n",
			"etc/systemd/system/net@.service": "[Unit]\nBefore=network.target\n"},
			"vpn@a.service", "vpn@a.service net@a.service network.target network-online.target omen-agent.service"},
		"wanted by the target": {map[string]string{"etc/systemd/system/network-online.target.wants/nginx.service": "->/usr/lib/systemd/system/nginx.service",
			"etc/systemd/system/nginx.service": "[Unit]\n"}, "nginx.service", "nginx.service network-online.target omen-agent.service"},
		"wanted by the target it comes after": {map[string]string{"etc/systemd/system/network-online.target.wants/nginx.service": "->/usr/lib/systemd/system/nginx.service"},
			"nginx.service", ""},
		"wanted, and without a default order": {map[string]string{"etc/systemd/system/network-online.target.wants/nginx.service": "->/usr/lib/systemd/system/nginx.service",
			"etc/systemd/system/nginx.service": "[Unit]\nDefaultDependencies=no\n"}, "nginx.service", ""},
		"early": {map[string]string{"etc/systemd/system/early.service": "[Unit]\nDefaultDependencies=no\nBefore=sysinit.target\n"},
			"early.service", "early.service sysinit.target omen-agent.service"},
		"overridden":                  {map[string]string{"etc/systemd/system/wpa_supplicant.service": "[Unit]\nAfter=network.target\n"}, "wpa_supplicant.service", ""},
		"masked":                      {map[string]string{"etc/systemd/system/wpa_supplicant.service": "->/dev/null"}, "wpa_supplicant.service", ""},
		"directory instead of a file": {map[string]string{"etc/systemd/system/wpa_supplicant.service/x": ""}, "wpa_supplicant.service", ""},
		"symlink loop": {map[string]string{"etc/systemd/system/a.service": "->b.service", "etc/systemd/system/b.service": "->a.service"},
			"a.service", ""},
	} {
		root := t.TempDir()
		writeUnitFiles(t, root, baseUnitFiles)
		writeUnitFiles(t, root, tc.extraFiles)
		if got := strings.Join(readOrderGraph(root).shortestPath(tc.unit, unitfile.Agent), " "); got != tc.want {
			t.Errorf("%s: %q, not %q", name, got, tc.want)
		}
	}
}

// generateBeforeDirectives runs the generator for a certificate that the given unit reads. It returns
// the Before= values generated for the agent unit and for the unseal unit.
func generateBeforeDirectives(t *testing.T, root, unit string) (agent, unseal []string, err error) {
	t.Helper()
	outDir, err := runGeneratorInRoot(t, root, "[[certificate]]\nname = \"web\"\nprofile = \"general\"\n[certificate.service]\nunit = \""+unit+"\"\n", []string{"/dev/tpmrm0"})
	for name, list := range map[string]*[]string{unitfile.Agent: &agent, unitfile.Unseal: &unseal} {
		text, readErr := os.ReadFile(filepath.Join(outDir, name+".d/50-order.conf"))
		must.OK(t, readErr)
		for line := range strings.Lines(string(text)) {
			if name, ok := strings.CutPrefix(line, "Before="); ok {
				*list = append(*list, strings.TrimSpace(name))
			}
		}
	}
	return agent, unseal, err
}

// A unit that starts before the agent must be reported, and must wait only for the unseal unit. If
// it also starts before the unseal unit, it must wait for neither.
func TestEarlyUnitsDoNotWaitForAgent(t *testing.T) {
	root := t.TempDir()
	writeUnitFiles(t, root, baseUnitFiles)
	writeUnitFiles(t, root, map[string]string{"etc/systemd/system/disk.service": "[Unit]\nDefaultDependencies=no\nBefore=local-fs.target\n"})
	for unit, tc := range map[string]struct{ agent, unseal []string }{
		"nginx.service":          {[]string{"nginx.service"}, []string{"nginx.service"}},
		"wpa_supplicant.service": {nil, []string{"wpa_supplicant.service"}},
		"disk.service":           {nil, nil},
	} {
		agent, unseal, err := generateBeforeDirectives(t, root, unit)
		if !slices.Equal(agent, tc.agent) || !slices.Equal(unseal, tc.unseal) {
			t.Errorf("%s: the agent is before %v, the unsealing before %v", unit, agent, unseal)
		}
		if reported := err != nil && strings.Contains(err.Error(), "unit "+unit+" cannot wait for omen-agent"); reported != (tc.agent == nil) {
			t.Errorf("%s: %v", unit, err)
		}
	}
}
