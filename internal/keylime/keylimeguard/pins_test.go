// SPDX-License-Identifier: Apache-2.0

package keylimeguard

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

const siteDropIn = "/etc/keylime/agent.conf.d/70-site.conf"

// newRoot returns a root directory with some users, whose files only their owner can write.
func newRoot(t *testing.T) string {
	root := t.TempDir()
	must.OK(t, os.Chmod(root, 0o755))
	write(t, root, "/etc/passwd", "root:x:0:0::/:\ntoor:x:0:11::/:\nkeylime:x:10:10::/:\nattest:x:11:11::/:\nwheel:x:12:0::/:\n", 0o644)
	write(t, root, "/etc/group", "root:x:0:\ndisk:x:6:\nkeylime:x:10:\nattest:x:11:\ntss:x:20:\n", 0o644)
	must.OK(t, os.MkdirAll(filepath.Join(root, unitDir), 0o755))
	return root
}

func write(t *testing.T, root, name, text string, mode os.FileMode) {
	t.Helper()
	file := filepath.Join(root, name)
	must.OK(t, os.MkdirAll(filepath.Dir(file), 0o755))
	must.OK(t, os.WriteFile(file, []byte(text), mode))
	must.OK(t, os.Chmod(file, mode))
}

// newAgent returns a Keylime agent with one drop-in.
func newAgent(t *testing.T, setting string, mode os.FileMode, program string, environment ...string) Agent {
	root := newRoot(t)
	write(t, root, siteDropIn, "[agent]\n"+setting+"\n", mode)
	return Agent{Root: root, Programs: []string{cmp.Or(program, "/usr/bin/keylime_agent")}, Environment: environment}
}

func TestPinsKeepEffectiveValues(t *testing.T) {
	for name, tc := range map[string]struct {
		program, variable, setting string
		count                      int
		want                       string // in the pins, or in the error of CheckPins
	}{
		"defaults":          {count: 5, want: "KEYLIME_AGENT_RUN_AS=keylime:tss"},
		"Red Hat's group":   {setting: `run_as = "keylime:keylime"`, count: 5, want: "RUN_AS=keylime:keylime"},
		"another user":      {setting: `run_as = "attest:tss"`, count: 5, want: "RUN_AS=attest:tss"},
		"its own group":     {setting: `run_as = "attest:attest"`, count: 5, want: "RUN_AS=attest:attest"},
		"stays root":        {setting: `run_as = ""`, count: 4, want: `run_as is ""`},
		"root's other name": {setting: `run_as = "toor:tss"`, count: 4, want: "does not pin"},
		"root's group":      {setting: `run_as = "wheel:root"`, count: 4, want: "does not pin"},
		"a powerful group":  {setting: `run_as = "keylime:disk"`, count: 4, want: "does not pin"},
		"an unknown user":   {setting: `run_as = "gone:tss"`, count: 4, want: "does not pin"},
		"no group":          {setting: `run_as = "keylime"`, count: 4, want: "does not pin"},
		"another log":       {setting: `ima_ml_path = "/etc/shadow"`, count: 4, want: "does not pin"},
		"the site's pin":    {setting: `secure_size = "2m"`, variable: "KEYLIME_AGENT_SECURE_SIZE=2m", count: 4, want: "<nil>"},
		"the site's dir":    {variable: "KEYLIME_DIR=/srv/keylime", count: 4, want: "<nil>"},
		"environment file":  {variable: "KEYLIME_AGENT_RUN_AS=", count: 4, want: "environment file"},
		"root by the unit":  {variable: "KEYLIME_AGENT_RUN_AS=root:tss", count: 4, want: "root:tss"},
		"another file":      {variable: "KEYLIME_AGENT_CONFIG=/etc/agent.conf", want: "replaces its settings"},
		"wrapper":           {program: "/usr/local/bin/start", count: 5, want: "another program"},
	} {
		a := newAgent(t, tc.setting, 0o666, tc.program, tc.variable)
		_, err := a.WithPins().CheckPins()
		if got := fmt.Sprint(a.MissingPins(), err); len(a.MissingPins()) != tc.count || !strings.Contains(got, tc.want) {
			t.Errorf("%s: got %s", name, got)
		}
	}
}

func TestUnusualValueNeedsNoPinIfOnlyRootCanChangeIt(t *testing.T) {
	must.Get(newAgent(t, `ima_ml_path = "/srv/ima"`, 0o644, "").WithPins().CheckPins())(t)
}

func TestAgentNeverStaysRootByAnotherUsersFile(t *testing.T) {
	const staysRoot, pinned, wrapper = `run_as = ""`, "KEYLIME_AGENT_RUN_AS=keylime:tss", "/usr/local/bin/start"
	for name, tc := range map[string]struct {
		setting, program, variable string
		mode                       os.FileMode
		want                       string // "" if the Keylime agent may start
	}{
		"root's own choice":     {setting: staysRoot, mode: 0o644},
		"another user's choice": {setting: staysRoot, mode: 0o666, want: siteDropIn + ` sets run_as = ""`},
		"the group's choice":    {setting: staysRoot, mode: 0o664, want: siteDropIn},
		"overridden by a pin":   {setting: staysRoot, mode: 0o666, variable: pinned},
		"harmless for now":      {mode: 0o666, want: "not pinned"},
		"unreadable":            {setting: "run_as =", mode: 0o666, want: "run_as is unknown"},
		"pinned wrapper":        {mode: 0o666, program: wrapper, variable: pinned},
		"wrapper may drop pins": {setting: staysRoot, mode: 0o666, program: wrapper, variable: pinned, want: siteDropIn},
		"root's other file":     {mode: 0o644, variable: "KEYLIME_AGENT_CONFIG=" + siteDropIn},
		"an unknown file":       {mode: 0o644, variable: "KEYLIME_AGENT_CONFIG=", want: "settings are unknown"},
		"replaced settings":     {mode: 0o666, variable: "KEYLIME_AGENT_CONFIG=" + siteDropIn, want: siteDropIn + " can be written"},
	} {
		err := newAgent(t, tc.setting, tc.mode, tc.program, tc.variable).CheckStart()
		if (err == nil) != (tc.want == "") || !strings.Contains(fmt.Sprint(err), tc.want) {
			t.Errorf("%s: got %v, want %q", name, err, tc.want)
		}
	}
}

func TestOnlyRootMayWriteEnvironmentFile(t *testing.T) {
	for _, pattern := range []string{"/etc/default/agent", "/etc/default/a*"} {
		a := newAgent(t, "", 0o644, "").WithPins()
		a.EnvironmentFiles = []string{pattern}
		must.OK(t, a.CheckStart())
		write(t, a.Root, "/etc/default/agent", "", 0o666)
		if err := a.CheckStart(); !strings.Contains(fmt.Sprint(err), "/etc/default/agent") {
			t.Errorf("%s: got %v", pattern, err)
		}
	}
}

func TestOnlyRootMayWriteContainerFiles(t *testing.T) {
	for name, isRefused := range map[string]bool{
		"/etc": true, "/etc/keylime": true, "/etc/keylime/verifier.conf": true, "/etc/keylime/logging.conf.d": true,
		"/etc/keylime/logging.conf.d/.hidden": true, "/usr/etc/keylime/ca.conf": true, "/srv": true, "/srv/keylime": true,
		"/srv/keylime/.env": true, "/opt": true, "/opt/linked.yaml": true,
		"/srv/keylime/data": false, "/etc/keylime/agent.conf": false,
	} {
		root := newRoot(t)
		for _, file := range []string{
			"/etc/keylime/verifier.conf", "/etc/keylime/agent.conf", "/etc/keylime/logging.conf.d/.hidden", "/usr/etc/keylime/ca.conf",
			"/srv/keylime/.env", "/srv/keylime/data/db", "/opt/linked.yaml",
		} {
			write(t, root, file, "", 0o644)
		}
		must.OK(t, os.Symlink("/opt/linked.yaml", root+"/srv/keylime/compose.yaml"))
		must.OK(t, CheckContainerFiles(root, "/srv/keylime"))
		must.OK(t, os.Chmod(root+name, 0o775))
		err := CheckContainerFiles(root, "/srv/keylime")
		if strings.Contains(fmt.Sprint(err), name+" can be written") != isRefused || (err != nil) != isRefused {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

// formerDropIn was written by an earlier build, for a unit with the site's own IMA log.
const formerDropIn = `# omen-agent deletes this file when login_key is turned off. To pin other values, use systemctl edit.
[Service]
Environment=KEYLIME_AGENT_RUN_AS=keylime:keylime
Environment=KEYLIME_AGENT_MEASUREDBOOT_ML_PATH=default
Environment=KEYLIME_AGENT_SECURE_SIZE=1m
Environment=KEYLIME_DIR=/var/lib/keylime
`

func TestLaterPinsKeepEarlierPins(t *testing.T) {
	root := newRoot(t)
	write(t, root, dropInPath("", unitDir, "a.service"), formerDropIn, 0o644)
	for _, wantChange := range []bool{true, false} {
		hasChanged := must.Get(PinUnit(root, "a.service", []string{"KEYLIME_AGENT_RUN_AS=keylime:tss", "KEYLIME_AGENT_IMA_ML_PATH=default"}))(t)
		got := must.Get(ReadPins(dropInPath(root, unitDir, "a.service")))(t)
		if hasChanged != wantChange || len(got) != 5 || !slices.Contains(got, "KEYLIME_AGENT_RUN_AS=keylime:keylime") {
			t.Errorf("changed: %v, pins: %v", hasChanged, got)
		}
	}
}

func TestUnpinKeepsEditedDropIn(t *testing.T) {
	a := newAgent(t, "", 0o644, "")
	must.Get(PinUnit(a.Root, "ours.service", a.MissingPins()))(t)
	write(t, a.Root, dropInPath("", unitDir, "former.service"), formerDropIn, 0o644)
	write(t, a.Root, dropInPath("", unitDir, "edited.service"), formerDropIn+"Environment=KEYLIME_DIR=/srv/keylime\n", 0o644)
	if _, err := PinUnit(a.Root, "edited.service", a.MissingPins()); err == nil {
		t.Error("the edited drop-in was replaced")
	}
	must.Get(UnpinUnits(a.Root))(t)
	if left := must.Get(filepath.Glob(dropInPath(a.Root, unitDir, "*")))(t); len(left) != 1 || !strings.Contains(left[0], "edited.service") {
		t.Errorf("got %v", left)
	}
}
