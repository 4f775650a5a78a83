// SPDX-License-Identifier: Apache-2.0

package install

import (
	"crypto/x509"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/install/dirscan"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/system/account"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/util/safefs"
)

func TestCarryOverDropsOnlyObsoleteFiles(t *testing.T) {
	files := func(names string) (files []safefs.File) {
		for name := range strings.FieldsSeq(names) {
			content := name
			if name == "empty.key" {
				content = ""
			}
			files = append(files, safefs.File{Name: name, Content: []byte(content)})
		}
		return files
	}
	for _, tc := range []struct{ old, next, want string }{
		{"notes web.key web.sealed", "", "notes web.key web.sealed"},
		{"notes web.key web.sealed", "web.key", "notes"},
		{"web.key web.sealed", "web.sealed", "web.key"},
		{"empty.key empty.sealed", "", ""},
		{"web.bundle.pem web.bundle.json web.forms other.bundle.pem", "", "other.bundle.pem"},
	} {
		var names []string
		for _, file := range carryOver([]*member{{item: Item{Name: "web"}}}, files(tc.old), files(tc.next)) {
			names = append(names, file.Name)
		}
		if got := strings.Join(names, " "); got != tc.want {
			t.Errorf("%+v: got %q", tc, got)
		}
	}
}

func TestCAFileOmitsOnlyCrossSignedRoots(t *testing.T) {
	certificate := func(subject, issuer, key string) *x509.Certificate {
		return &x509.Certificate{RawSubject: []byte(subject), RawIssuer: []byte(issuer), RawSubjectPublicKeyInfo: []byte(key)}
	}
	root := certificate("new", "new", "key")
	for name, tc := range map[string]struct {
		ca       *x509.Certificate
		wantKept bool
	}{
		"root":         {root, true},
		"cross-signed": {certificate("new", "old", "key"), false},
		"other name":   {certificate("other", "old", "key"), true},
		"other key":    {certificate("new", "old", "other"), true},
	} {
		m := &member{caCerts: []*x509.Certificate{root}, newKeyPair: &keypair.Pair{Chain: []*x509.Certificate{{}, tc.ca}}}
		if kept := slices.Contains(must.Get(m.authorities(nil))(t), tc.ca); kept != tc.wantKept {
			t.Errorf("%s: kept: %t", name, kept)
		}
	}
}

func TestChainIsVerifiedUnlessCallerAcceptedIt(t *testing.T) {
	item := Item{Name: "web", Profile: General, Usage: x509.ExtKeyUsageServerAuth, CA: testca.NewRootOnly(t, "Other").RootPEM}
	item.Chain, item.Key = testca.New(t, "Issuer").Issue(t, testca.LeafOptions{Name: "web.test", Usages: testca.ServerUsage()})
	for _, accepted := range []bool{true, false} {
		item.Judged = func(_, _ []byte) bool { return accepted }
		_, err := validateItems([]Item{item}, Set{Name: "web"})
		checkFailed(t, err, !accepted)
	}
}

func TestPublicFileInheritsOnlySafePermissions(t *testing.T) {
	user := account.Account{UID: 10, GID: 20, Groups: []int{21}}
	for name, tc := range map[string]struct {
		file     string
		replaced safefs.Info
		keyMode  uint32
		want     bool
	}{
		"world-readable":           {"ca.crt", safefs.Info{Mode: 0o644}, 0o600, true},
		"readable only by root":    {"web.crt", safefs.Info{Mode: 0o640}, 0o600, false},
		"key's owner":              {"web.crt", safefs.Info{Mode: 0o600, UID: 10}, 0o600, true},
		"CAs of the key's owner":   {"ca.crt", safefs.Info{Mode: 0o644, UID: 10}, 0o600, false},
		"other owner":              {"web.crt", safefs.Info{Mode: 0o644, UID: 11}, 0o600, false},
		"key's group":              {"web.crt", safefs.Info{Mode: 0o640, GID: 20}, 0o640, true},
		"supplementary group":      {"web.crt", safefs.Info{Mode: 0o640, GID: 21}, 0o600, true},
		"group without access":     {"web.crt", safefs.Info{Mode: 0o600, GID: 20}, 0o600, false},
		"other group than the key": {"web.crt", safefs.Info{Mode: 0o640, GID: 21}, 0o640, false},
		"stricter than the key":    {"web.crt", safefs.Info{Mode: 0o600, UID: 10, GID: 20}, 0o640, false},
	} {
		if got := mayInherit(tc.file, tc.replaced, safefs.File{Mode: tc.keyMode, UID: 10, GID: 20}, user); got != tc.want {
			t.Errorf("%s: got %t, want %t", name, got, tc.want)
		}
	}
}

func TestScannedDirectoryGetsOnlyFilesThatItsReaderLoads(t *testing.T) {
	hs := newServiceFixture(t).hs
	for _, tc := range []struct {
		pair   bool
		files  Files
		usable bool
	}{
		{true, Files{Certificate: "a.cert", Key: "a.key"}, true},
		{true, Files{Certificate: "a", Key: "a.key"}, false},
		{true, Files{Certificate: "a.cert", Key: "b.key"}, false},
		{false, Files{Combined: "a.pem"}, true},
		{false, Files{Combined: "a.pem", Key: "a.key"}, true},
		{false, Files{Combined: "a.pem", Key: "key.pem"}, false},
		{false, Files{Combined: "a.pem", CA: "ca.pem"}, false},
		{false, Files{}, false},
	} {
		for _, isRenewal := range []bool{false, true} {
			hs.current.managed = isRenewal
			alone, err := checkSharedDir(hs, dirscan.Reader{Pair: tc.pair}, Item{Files: tc.files})
			if alone != tc.usable || (err == nil) != (tc.usable || isRenewal) {
				t.Errorf("%+v, renewal: %t: got %t, %v", tc, isRenewal, alone, err)
			}
		}
	}
}
