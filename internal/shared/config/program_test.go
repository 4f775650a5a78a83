// SPDX-License-Identifier: Apache-2.0

package config

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/testutil/must"
)

const shopProfile = `add = """
in its server { }, then systemctl reload {unit}:
ssl_certificate {folder}/{name}.crt;
"""
key = "file"

[files]
owner = "root:adm"

[service]
unit   = ["shop@{/nowhere/*}", "shop"]
reload = ["/bin/true", "{folder}/{name}.crt"]
probe  = "127.0.0.1:8443"
`

// loadWithPrograms writes the given custom profile files, and loads baseConfig with extra appended.
// It also returns the configuration directory.
func loadWithPrograms(t *testing.T, files map[string]string, extra string) (*Config, string, error) {
	t.Helper()
	dir := newConfigDir(t)
	must.OK(t, os.Mkdir(filepath.Join(dir, ProgramsDir), 0o755))
	for name, text := range files {
		writeFile(t, filepath.Join(dir, ProgramsDir, name), text, 0o644)
	}
	path := filepath.Join(dir, "agent.toml")
	writeFile(t, path, strings.ReplaceAll(baseConfig+extra, "DIR", dir), 0o644)
	c, err := Load(path)
	return c, dir, err
}

// A custom profile must supply the settings of a [[certificate]] table. It must completely replace
// a built-in profile of the same name.
func TestCustomProfileReplacesBuiltIn(t *testing.T) {
	c, _, err := loadWithPrograms(t, map[string]string{"shop.toml": "\ufeff" + strings.ReplaceAll(shopProfile, "\n", "\r\n"), "nginx.toml": "[service]\nunit = \"my-nginx\"\n"},
		"\n[[certificate]]\nname = \"shop\"\nprofile = \"shop\"\n\n[[certificate]]\nname = \"web\"\nprofile = \"nginx\"\n")
	must.OK(t, err)
	got := c.Certificates[2]
	want := Service{Unit: "shop.service", Reload: []string{"/bin/true", "/etc/ssl/omen/shop/shop.crt"}, Probe: "127.0.0.1:8443", Action: ActionReload}
	if diff := cmp.Diff(Files{Folder: "/etc/ssl/omen/shop", Owner: "root:adm"}, got.Files) + cmp.Diff(want, got.Service); diff != "" {
		t.Error(diff)
	}
	if got.Key != "file" || got.Usage() != UsageServer || !got.NamesFromRole() || got.PKIRole("web3") != "web3.shop" {
		t.Errorf("%+v", got)
	}
	if hint := got.SetupHint(); !strings.HasPrefix(hint, "add these lines in its server { }, then systemctl reload shop.service:\n") || !strings.HasSuffix(hint, ":\nssl_certificate /etc/ssl/omen/shop/shop.crt;") {
		t.Error(hint)
	}
	if webCert := c.Certificates[3]; webCert.Service.Unit != "my-nginx.service" || webCert.Service.Probe != "" || webCert.Files.Folder != "/etc/ssl/omen/web" {
		t.Errorf("the built-in nginx profile is not fully replaced: %+v", webCert)
	}
}

// TestLinesToAddWithPathConditions checks that a profile can suggest different configuration
// lines for different versions and distributions.
func TestLinesToAddWithPathConditions(t *testing.T) {
	const lines = "add = [\"{/nowhere}in a:\\nold\", \"{/etc}in b { }:\\nnew {name}\", \"in c:\\nlast\"]\n"
	c, _, err := loadWithPrograms(t, map[string]string{"shop.toml": lines}, "\n[[certificate]]\nname = \"shop\"\nprofile = \"shop\"\n")
	must.OK(t, err)
	if got, want := c.Certificates[2].SetupHint(), "add these lines in b { }:\nnew shop"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}

// TestServiceKeysOverrideCustomProfile checks how the reload settings in agent.toml are merged with
// those in a profile file.
func TestServiceKeysOverrideCustomProfile(t *testing.T) {
	for serviceKeys, want := range map[string]Service{
		"action = \"restart\"":              {Unit: "shop.service", Action: ActionRestart, Probe: "127.0.0.1:8443"},
		"reload = [\"/bin/false\"]":         {Reload: []string{"/bin/false"}, Action: ActionReload, Probe: "127.0.0.1:8443"},
		"unit = \"x\"\nprobe = \"[::1]:1\"": {Unit: "x.service", Reload: []string{"/bin/true", "/etc/ssl/omen/shop/shop.crt"}, Action: ActionReload, Probe: "[::1]:1"},
	} {
		c, _, err := loadWithPrograms(t, map[string]string{"shop.toml": shopProfile}, "\n[[certificate]]\nname = \"shop\"\nprofile = \"shop\"\n[certificate.service]\n"+serviceKeys+"\n")
		must.OK(t, err)
		if diff := cmp.Diff(want, c.Certificates[2].Service); diff != "" {
			t.Errorf("%s: %s", serviceKeys, diff)
		}
	}
}

func TestProfileErrorsIncludeFileLineAndHint(t *testing.T) {
	const certificate = "\n[[certificate]]\nname = \"shop\"\nprofile = \"shop\"\n"
	for name, tc := range map[string]struct{ profile, extra, wantLocation, wantErr, wantHint string }{
		"no such program":                {"", certificate, "/agent.toml:26", "unknown profile shop", "/profiles/shop.toml, then run the command again"},
		"invalid profile name":           {"", strings.ReplaceAll(certificate, "profile = \"shop", "profile = \"my_shop"), "/agent.toml:26", "unknown profile my_shop", "use a profile name"},
		"misspelled":                     {"", strings.ReplaceAll(certificate, "shop", "ngnix"), "/agent.toml:26", "unknown profile ngnix", "did you mean nginx?"},
		"Keylime profile without prefix": {"", strings.ReplaceAll(certificate, "shop", "registrar"), "/agent.toml:26", "unknown profile registrar", "did you mean keylime-registrar?"},
		"unknown key":                    {"key = \"file\"\n\n[service]\nprob = \"x\"\n", certificate, "/programs/shop.toml:4", `unknown key "service.prob"`, "agent.toml"},
		"names":                          {"common_name = \"a.test\"\n", certificate, "/programs/shop.toml:1", `unknown key "common_name"`, "agent.toml"},
		"invalid TOML":                   {"# a\nkey =\n", certificate, "/programs/shop.toml:2", "expected value", "TOML"},
		"wrong type":                     {"[service]\nreload = \"a\"\n", certificate, "/programs/shop.toml:2", "reload must be a list", "correct"},
		"empty":                          {"# later\n", certificate, "/programs/shop.toml", "the profile is empty", `for an example, run "omen-agent profiles nginx"`},
		"no such action":                 {"[service]\nunit = \"a\"\n\naction = \"bounce\"\n", certificate, "/programs/shop.toml:4", `action = "bounce"`, "restart"},
		"reserved directory":             {"[files]\nfolder = \"/run/omen-agent/x\"\n", certificate, "/programs/shop.toml:2", "reserved for omen-agent", "directory that belongs to the program"},
		"unknown key mode":               {"key = \"usb\"\n", certificate, "/programs/shop.toml:1", `key = "usb"`, "sealed"},
		"no path for the unit":           {"[service]\nunit = \"shop@{/nowhere/*}.service\"\n", certificate, "/programs/shop.toml:2", "must match exactly one path", "set unit to the name"},
		"invalid override in agent.toml": {shopProfile, certificate + "[certificate.service]\naction = \"bounce\"\n", "/agent.toml:28", `action = "bounce"`, "restart"},
		"OpenBao itself":                 {"[service]\nprobe = \"spire.funlab.casa:8200\"\n", certificate, "/programs/shop.toml:2", "hosts log in to OpenBao", "second listener"},
	} {
		files := map[string]string{}
		if tc.profile != "" {
			files["shop.toml"] = tc.profile
		}
		_, dir, err := loadWithPrograms(t, files, tc.extra)
		var e *Error
		if !errors.As(err, &e) || !strings.HasPrefix(e.Error(), dir+tc.wantLocation+": ") || !strings.Contains(e.Error(), tc.wantErr) || !strings.Contains(e.Hint, tc.wantHint) {
			t.Errorf("%s: %v, hint %q", name, err, hintOf(e))
		}
	}
}

func hintOf(e *Error) string {
	if e == nil {
		return ""
	}
	return e.Hint
}

// A user who can write a profile file or its directory could choose the commands that root runs, so
// Load must reject such a profile.
func TestLoadRejectsUntrustedProfileFile(t *testing.T) {
	_, dir, err := loadWithPrograms(t, map[string]string{"shop.toml": shopProfile}, "\n[[certificate]]\nname = \"shop\"\nprofile = \"shop\"\n")
	must.OK(t, err)
	for _, path := range []string{filepath.Join(dir, ProgramsDir, "shop.toml"), filepath.Join(dir, ProgramsDir)} {
		info, err := os.Stat(path)
		must.OK(t, err)
		must.OK(t, os.Chmod(path, info.Mode()|0o022))
		_, err = Load(filepath.Join(dir, "agent.toml"))
		var e *Error
		if !errors.As(err, &e) || !strings.Contains(e.Error(), path+" can be written by users other than root") || !strings.Contains(e.Hint, "root can change") {
			t.Errorf("%s: %v", path, err)
		}
		must.OK(t, os.Chmod(path, info.Mode()))
	}
}

// TestBuiltInProfilesAreValid checks that every built-in profile passes validation. A profile that
// suggests configuration lines must also say where to add them.
func TestBuiltInProfilesAreValid(t *testing.T) {
	for _, name := range program.BuiltInNames() {
		if program.BuiltInProfile(name) == nil {
			continue
		}
		c, err := ParseDraft("/nowhere/agent.toml", fmt.Appendf(nil, "[[certificate]]\nname = %[1]q\nprofile = %[1]q\n", name))
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		hint := c.Certificates[0].LinesToAdd()
		if instruction, lines, _ := strings.Cut(hint, "\n"); hint != "" && (!strings.HasSuffix(instruction, ":") || lines == "" || strings.Contains(hint, "{name}")) {
			t.Errorf("%s: %s", name, hint)
		}
	}
}

func TestProfilesDirectoryTakesPrecedence(t *testing.T) {
	const table = "\n[[certificate]]\nname = 'shop'\nprofile = 'shop'\n"
	_, dir, err := loadWithPrograms(t, map[string]string{"shop.toml": "files.folder = '/etc/old'"}, table)
	must.OK(t, err)
	must.OK(t, os.Mkdir(filepath.Join(dir, ProfilesDir), 0o755))
	writeFile(t, filepath.Join(dir, ProfilesDir, "shop.toml"), "files.directory = '/etc/new'", 0o644)
	path := filepath.Join(dir, "agent.toml")
	c := must.Get(Load(path))(t)
	if got := c.Certificates[len(c.Certificates)-1].Files.Folder; got != "/etc/new" {
		t.Errorf("the directory is %s", got)
	}
	if names := strings.Join(ProgramNames(path), " "); strings.Count(names, "shop") != 1 {
		t.Errorf("the profiles are %s", names)
	}
}

func TestDirectoryAndFolderAreOneSetting(t *testing.T) {
	const directory, folder = "files.directory = '/etc/a'\n", "files.folder = '/etc/b'\n"
	for _, tc := range []struct{ profile, table, want string }{
		{directory, "", "/etc/a"},
		{folder, directory, "/etc/a"},
		{directory, folder, "/etc/b"},
		{directory + folder, "", ""},
		{folder, directory + folder, ""},
	} {
		profile := tc.profile + "service.reload = ['/bin/true', '{directory}']"
		c, _, err := loadWithPrograms(t, map[string]string{"shop.toml": profile}, "\n[[certificate]]\nname = 'shop'\nprofile = 'shop'\n"+tc.table)
		if tc.want == "" {
			if !errors.Is(err, errTwoDirectories) {
				t.Errorf("%+v: got %v", tc, err)
			}
			continue
		}
		must.OK(t, err)
		if cert := c.Certificates[len(c.Certificates)-1]; cert.Files.Folder != tc.want || cert.Service.Reload[1] != tc.want {
			t.Errorf("%+v: got %s and %q", tc, cert.Files.Folder, cert.Service.Reload)
		}
	}
}
