// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
)

const (
	tpmA       = "sha256-aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"
	serverLine = "server = \"https://bao.example.test:8200\"\n"
)

func mustParse(t testing.TB, text string) *Fleet {
	t.Helper()
	f, err := Parse("fleet.toml", []byte(text))
	must.OK(t, err)
	return f
}

const fullExampleFile = serverLine + `
shared = ["www.example.test"]

[defaults]
ssh_user = "admin"
boot = "monitor"

[group.web]
ttl = "7d"
boot = "enforce"

[host.web3]
group = "web"
address = "10.0.0.3"
nginx = ["Web3.example.test", "www.example.test", "10.0.0.3"]

[host.web4]
ssh = "[fd00::4]:2222"
tpm = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"
nginx = "www.example.test"

[host]
spire.address = "10.10.2.62"
spire.verifier = ["verifier.example.test"]
`

func TestParse(t *testing.T) {
	f := mustParse(t, fullExampleFile)
	web3, web4, spire := f.Find("web3"), f.Find("web4"), f.Find("spire")
	if len(f.Hosts) != 3 || web3 == nil || web4 == nil || spire == nil {
		t.Fatalf("hosts %v", f.Hosts)
	}
	if web3.TTL != 7*24*time.Hour || web3.Boot != BootEnforce || web3.SSH.String() != "admin@10.0.0.3" || web3.TPM != "" {
		t.Errorf("web3: %+v", web3)
	}
	if web4.TTL != 24*time.Hour || web4.Boot != BootWatch || web4.SSH.String() != "admin@[fd00::4]:2222" || web4.TPM != attest.TPMID(tpmA) {
		t.Errorf("web4: %+v", web4)
	}
	var got []string
	for _, h := range f.Hosts {
		for _, c := range h.Certificates() {
			got = append(got, c.Role(c.Host)+" "+strings.Join(c.Names, " "))
		}
	}
	want := []string{
		"spire.verifier verifier.example.test 10.10.2.62 localhost 127.0.0.1 ::1",
		"spire.verifier-client verifier.example.test",
		"web3.nginx web3.example.test www.example.test 10.0.0.3",
		"web4.nginx www.example.test",
	}
	if d := cmp.Diff(want, got); d != "" {
		t.Error(d)
	}
}

// Operators write fleet files with different editors and in different TOML styles.
func TestParseAcceptsFormattingVariants(t *testing.T) {
	for name, text := range map[string]string{
		"as Windows writes it": "\ufeff" + strings.ReplaceAll(fullExampleFile, "\n", "\r\n"),
		"no final newline":     strings.TrimSpace(fullExampleFile),
		"inline tables":        serverLine + "host.web3 = { nginx = [\"a.test\"] }\nhost.web4 = {}\nhost.web5.tpm = \"" + tpmA + "\"\n",
	} {
		if f := mustParse(t, text); len(f.Hosts) != 3 {
			t.Errorf("%s: %d hosts", name, len(f.Hosts))
		}
	}
}

func TestParseRejectsInvalidFiles(t *testing.T) {
	manyNames := make([]string, 101)
	for i := range manyNames {
		manyNames[i] = fmt.Sprintf("%q", fmt.Sprintf("n%d.test", i))
	}
	var manyPrograms strings.Builder
	for i := range 17 {
		fmt.Fprintf(&manyPrograms, "shop%d = \"a.test\"\n", i)
	}
	for name, tc := range map[string]struct{ text, want string }{
		"no server":                  {"[host.a]\n", `fleet.toml:1: server is missing: add server = "https://…"`},
		"a server without TLS":       {"server = \"http://b\"\n", `fleet.toml:1: server "http://b"`},
		"no TOML":                    {serverLine + "[host.a]]\n", "fleet.toml:2: "},
		"a table twice":              {serverLine + "[host.a]\n[host.a]\n", "fleet.toml:3: "},
		"unknown at the top":         {serverLine + "[hosts.a]\n", `fleet.toml:2: unknown key "hosts": did you mean host?`},
		"unknown program":            {serverLine + "[host.a]\nngnix = [\"a.test\"]\n", `fleet.toml:3: unknown key "ngnix": did you mean nginx?`},
		"misspelled key":             {serverLine + "[host.a]\nadddress = \"10.0.0.1\"\n", `fleet.toml:3: unknown key "adddress": did you mean address?`},
		"invalid program name":       {serverLine + "[host.a]\nmy_shop = [\"a.test\"]\n", `fleet.toml:3: unknown key "my_shop": valid keys are group, address`},
		"key of another table":       {serverLine + "[host.a]\nshared = [\"a.test\"]\n", `fleet.toml:3: unknown key "shared": move it to the top`},
		"part of a program":          {serverLine + "[host.a]\nverifier-client = [\"a.test\"]\n", `fleet.toml:3: unknown key "verifier-client": valid keys are group, address`},
		"address in the defaults":    {serverLine + "[defaults]\naddress = \"10.0.0.1\"\n", `fleet.toml:3: unknown key "address": move it to the table of a host`},
		"a name with an underscore":  {serverLine + "[host.\"a_b\"]\n", `fleet.toml:2: "a_b" is not a host name: use 1 to 63`},
		"a host that is not a table": {serverLine + "host.a = 3\n", `fleet.toml:2: host "a" is not a table`},
		"two groups":                 {serverLine + "[group.web]\n[group.dmz]\n[host.a]\ngroup = [\"web\", \"dmz\"]\n", "fleet.toml:5: group is not a single name: a host has one group"},
		"no such group":              {serverLine + "[group.web]\n[host.a]\ngroup = \"wep\"\n", "fleet.toml:4: [group.wep] does not exist: did you mean web"},
		"unused group":               {serverLine + "[group.web]\nttl = \"soon\"\n", "fleet.toml:3: invalid ttl"},
		"ttl too long":               {serverLine + "[host.a]\nttl = \"91d\"\n", "fleet.toml:3: invalid ttl"},
		"boot":                       {serverLine + "[host.a]\nboot = true\n", "fleet.toml:3: invalid value for boot"},
		"half a TPM ID":              {serverLine + "[host.a]\ntpm = \"sha256-aa\"\n", "fleet.toml:3: tpm is not a TPM ID"},
		"an option of ssh":           {serverLine + "[host.a]\nssh = \"-oProxyCommand=reboot\"\n", "fleet.toml:3: invalid ssh address"},
		"an option as user":          {serverLine + "[host.a]\nssh = \"-l@a\"\n", "fleet.toml:3: invalid ssh address"},
		"port zero":                  {serverLine + "[host.a]\nssh = \"a:0\"\n", "fleet.toml:3: invalid ssh address"},
		"a command as user":          {serverLine + "[defaults]\nssh_user = \"root;reboot\"\n", "fleet.toml:3: invalid ssh_user"},
		"address with a port":        {serverLine + "[host.a]\naddress = \"10.0.0.1:22\"\n", `fleet.toml:3: address "10.0.0.1:22" is not a DNS name`},
		"a pattern":                  {serverLine + "[host.a]\nnginx = [\"*.test\"]\n", `fleet.toml:3: nginx: "*.test" is a wildcard for a top-level domain`},
		"a network":                  {serverLine + "[host.a]\nnginx = [\"a.test\", \"10.0.0.0/24\"]\n", `fleet.toml:3: nginx: "10.0.0.0/24" is a network`},
		"a mistyped address":         {serverLine + "[host.a]\nnginx = [\"a.test\", \"10.0.0.256\"]\n", `fleet.toml:3: nginx: "10.0.0.256" is not a DNS name`},
		"umlauts":                    {serverLine + "[host.a]\nnginx = [\"bücher.test\"]\n", `fleet.toml:3: nginx: "bücher.test" has non-ASCII letters, so it must be written in Punycode (xn--…)`},
		"an underscore":              {serverLine + "[host.a]\nnginx = [\"my_app.test\"]\n", `fleet.toml:3: nginx: "my_app.test" is not a DNS name; a certificate's name cannot have the character "_"`},
		"one name twice":             {serverLine + "[host.a]\nnginx = [\"a.test\", \"A.test\"]\n", `fleet.toml:3: nginx: "A.test" is listed twice`},
		"no names":                   {serverLine + "[host.a]\nnginx = []\n", "fleet.toml:3: nginx is not a list of names"},
		"numbers":                    {serverLine + "[host.a]\nnginx = [1]\n", "fleet.toml:3: nginx is not a list of names"},
		"no subject":                 {serverLine + "[host.a]\nnginx = [\"10.0.0.1\"]\n", "fleet.toml:3: nginx: none of the names can be the common name of a certificate"},
		"101 names":                  {serverLine + "[host.a]\nnginx = [" + strings.Join(manyNames, ",") + "]\n", "fleet.toml:3: nginx has too many names and addresses (101): a certificate has at most 100"},
		"duplicate TPM":              {serverLine + "[host.a]\ntpm = \"" + tpmA + "\"\n[host.b]\ntpm = \"" + tpmA + "\"\n", "fleet.toml:5: host b has the same TPM as host a: run \"omen-agent identity\" on each machine"},
		"seventeen programs":         {serverLine + "[host.a]\n" + manyPrograms.String(), "fleet.toml:2: the profiles of a need too many certificates (17): a host can have at most 16"},
		"one name, two usages":       {serverLine + "[host.a]\nshop-peer = [\"x.test\"]\n[host.b]\nnginx = [\"x.test\"]\n", "fleet.toml:5: nginx: x.test already belongs to host a: remove it from one"},
		"duplicate name":             {serverLine + "[host.a]\nnginx = [\"x.test\"]\n[host.b]\napache = [\"X.test\"]\n", "fleet.toml:5: apache: x.test already belongs to host a: remove it from one"},
		"duplicate address": {serverLine + "[host.a]\naddress = \"10.0.0.1\"\nagent = [\"a.test\"]\n[host.b]\naddress = \"10.0.0.1\"\nagent = [\"b.test\"]\n",
			"fleet.toml:7: agent: 10.0.0.1 already belongs to host a"},
		"too long": {serverLine + strings.Repeat("#", MaxSize), "fleet.toml: the file is longer than"},
	} {
		_, err := Parse("fleet.toml", []byte(tc.text))
		var parseErr *Error
		if !errors.As(err, &parseErr) || !strings.HasPrefix(err.Error(), tc.want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%s:\ngot  %v\nwant %s", name, err, tc.want)
		}
	}
}

// Without the limits, a deeply nested file of the maximum size takes 18 GB to parse. These inputs
// are small enough to be harmless if the limits stop working.
func TestParseRejectsDeepNesting(t *testing.T) {
	const n = 2_000
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for name, text := range map[string]string{
		"one key":                      strings.Repeat("a.", n) + "a = 1\n",
		"a table's name":               "[" + strings.Repeat("a.", n) + "a]\n",
		"nested inline tables":         "a = " + strings.Repeat("{a=", n) + "1" + strings.Repeat("}", n) + "\n",
		"nested lists":                 "a = " + strings.Repeat("[\n", n) + strings.Repeat("]\n", n),
		"after a triple-quoted string": `a = ["""a"b""", {` + strings.Repeat("a.", n) + "a = \"\"}]\n",
		"a long line":                  "#" + strings.Repeat("a", 64<<10) + "\n",
		"a long word":                  "[" + strings.Repeat("a", n) + "]\n" + strings.Repeat("a = 1\n", n/8),
		"a long word of \"":            "['" + strings.Repeat("[", n) + "']\n",
	} {
		var parseErr *Error
		if _, err := Parse("f", []byte(serverLine+text)); !errors.As(err, &parseErr) || len(parseErr.Errors) != 1 {
			t.Errorf("%s: %v", name, err)
		}
	}
	runtime.ReadMemStats(&after)
	if allocatedMB := (after.TotalAlloc - before.TotalAlloc) >> 20; allocatedMB > 50 {
		t.Errorf("took %d MB", allocatedMB)
	}
}

// TestParseReportsMultipleErrors checks that errors are sorted by line and truncated after
// maxShownErrors.
func TestParseReportsMultipleErrors(t *testing.T) {
	text := serverLine
	for i := range 30 {
		text += fmt.Sprintf("[host.h%d]\nngnix = [\"a.test\"]\n", i)
	}
	_, err := Parse("f", []byte(text))
	lines := strings.Split(fmt.Sprint(err), "\n")
	if len(lines) != maxShownErrors+1 || !strings.HasPrefix(lines[0], "f:3: ") || !strings.HasPrefix(lines[1], "f:5: ") || lines[maxShownErrors] != "f: and 10 more errors" {
		t.Errorf("%v", err)
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte(fullExampleFile))
	f.Add([]byte(serverLine + "host.web3 = { nginx = [\"a.test\"] }\n"))
	f.Add([]byte("\xff\xfes\x00"))
	f.Fuzz(func(t *testing.T, text []byte) {
		fleet, err := Parse("f", text)
		if err != nil {
			return
		}
		owners := map[string]string{}
		for _, h := range fleet.Hosts {
			if attest.CheckHostName(h.Name) != nil || strings.HasPrefix(h.SSH.String(), "-") || strings.HasPrefix(h.SSH.Host, "-") {
				t.Errorf("host %q, ssh %q", h.Name, h.SSH)
			}
			for _, c := range h.Certificates() {
				for _, name := range c.Names {
					if ownerName, ok := owners[c.Usage+name]; ok && ownerName != h.Name && !fleet.IsShared(name) {
						t.Errorf("%s belongs to both %s and %s", name, ownerName, h.Name)
					}
					owners[c.Usage+name] = h.Name
				}
			}
		}
	})
}

func TestParseRejectsInvalidBootSettings(t *testing.T) {
	for settings, want := range map[string]string{
		`boot_options = ["nosmt"]`:                      "has no effect",
		"boot = 'signed'\nboot_options = ['*']":         "must not start with *",
		"boot = 'signed'\nboot_options = ['a b']":       "without spaces",
		"boot = 'signed'\nboot_options = 1":             "not a list",
		"boot = 'signed'\nboot_signers = ['sha256-97']": "64 lower-case hex digits",
	} {
		_, err := Parse("fleet.toml", []byte(serverLine+"[defaults]\n"+settings+"\n[host.a]\nnginx = 'a.test'\n"))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", settings, err, want)
		}
	}
}

func TestReleasedSpellingsHaveTheSameMeaning(t *testing.T) {
	const head = "server = 'https://bao.example.test'\n[host.bao]\ntenant = 'bao.example.test'\n"
	for _, keys := range []string{"boot = 'monitor'\nauto_quarantine = true", "boot = 'watch'\nquarantine = true"} {
		h := must.Get(Parse("fleet.toml", []byte(head+keys)))(t).Hosts[0]
		if h.Boot != BootWatch || h.Quarantine != On {
			t.Errorf("%q: got %v and %v", keys, h.Boot, h.Quarantine)
		}
	}
	if _, err := Parse("fleet.toml", []byte(head+"quarantine = false\nauto_quarantine = true")); err == nil {
		t.Error("Parse accepted both spellings in one table")
	}
}

func TestInvalidSSHUserDoesNotBlameValidAddress(t *testing.T) {
	_, err := Parse("f", []byte(serverLine+"[defaults]\nssh_user = \"\"\n[host.a]\nssh = \"a.test:2222\"\nnginx = [\"a.test\"]\n"))
	message := fmt.Sprint(err)
	if !strings.HasPrefix(message, "f:3: invalid ssh_user") || strings.Contains(message, "\n") {
		t.Errorf("want only the error about ssh_user, got:\n%s", message)
	}
}

func testTPMID(digit string) string { return "sha256-" + strings.Repeat(digit, 64) }

const oneHostFile = serverLine + "[host.a]\nnginx = [\"a.test\"]\n"

// Allocated bytes stand for time here, because they do not depend on the machine's load.
func TestCostOfErrorsIsLinear(t *testing.T) {
	bytesPerHost := func(hosts uint64) uint64 {
		text := []byte(serverLine)
		for i := range hosts {
			text = fmt.Appendf(text, "[host.h%d]\nnginx = 'h%[1]d.test'\naddrss = 'h'\n", i)
		}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := Parse("f", text)
		runtime.ReadMemStats(&after)
		if !strings.Contains(fmt.Sprint(err), `f:4: unknown key "addrss"`) {
			t.Fatal(err)
		}
		return (after.TotalAlloc - before.TotalAlloc) / hosts
	}
	if small, large := bytesPerHost(100), bytesPerHost(2000); large > 2*small {
		t.Errorf("a host takes %d bytes in a small file, but %d in a large file", small, large)
	}
}
