// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"strings"
	"testing"
)

const (
	appsWildcard = "*.apps.example.test"
	proxyTable   = "[host.proxy]\ntpm = \"" + tpmA + "\"\nnginx = [\"proxy.example.test\", \"" + appsWildcard + "\"]\n"
	shopTable    = "[host.shop]\nnginx = [\"shop.apps.example.test\"]\n"
	proxyRole    = "pki_int/roles/proxy.nginx"
)

func wantErrorText(t *testing.T, name string, err error, want string) {
	t.Helper()
	if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
		t.Errorf("%s: got %v, want %q", name, err, want)
	}
}

func TestFileRefusesWildcardsThatCoverOthers(t *testing.T) {
	const verifier = "[host.a]\nverifier = [\"kl.apps.example.test\"]\n"
	for name, tc := range map[string]struct{ text, want string }{
		"alone":            {serverLine + proxyTable, ""},
		"own name":         {serverLine + proxyTable + "apache = [\"old.apps.example.test\"]\n", ""},
		"deeper name":      {serverLine + proxyTable + "[host.a]\nnginx = [\"a.b.apps.example.test\", \"apps.example.test\"]\n", ""},
		"later host":       {serverLine + proxyTable + shopTable, "covers shop.apps.example.test, which belongs to host shop"},
		"earlier host":     {serverLine + proxyTable + "[host.a]\ntls-client = [\"A.apps.example.test\"]\n", "covers a.apps.example.test"},
		"shared name":      {serverLine + "\nshared = [\"shop.apps.example.test\"]\n" + proxyTable + shopTable, ""},
		"shared wildcard":  {serverLine + "\nshared = [\"" + appsWildcard + "\"]\n" + proxyTable + shopTable, "covers shop.apps"},
		"same wildcard":    {serverLine + proxyTable + "[host.a]\nnginx = [\"" + appsWildcard + "\"]\n", "already belongs to host a"},
		"OpenBao":          {serverLine + "\nshared = [\"bao.example.test\"]\n[host.a]\nnginx = [\"*.example.test\"]\n", "covers OpenBao's address"},
		"verifier":         {serverLine + "\nshared = [\"kl.apps.example.test\"]\n" + proxyTable + verifier, "covers the Keylime server"},
		"own registrar":    {serverLine + proxyTable + "registrar = [\"kl.example.test\"]\naddress = \"kl.apps.example.test\"\n", "covers the Keylime server kl.apps"},
		"for Keylime":      {serverLine + "[host.a]\ntenant = [\"" + appsWildcard + "\"]\n", "Keylime's certificates cannot have"},
		"top-level domain": {serverLine + "[host.a]\nnginx = [\"*.test\"]\n", "top-level domain"},
		"part of a label":  {serverLine + "[host.a]\nnginx = [\"a*.example.test\"]\n", "is not a DNS name"},
		"two labels":       {serverLine + "[host.a]\nnginx = [\"*.*.example.test\"]\n", "is not a DNS name"},
		"as an address":    {serverLine + "[host.a]\naddress = \"" + appsWildcard + "\"\nnginx = [\"a.test\"]\n", "is a wildcard"},
	} {
		_, err := Parse("fleet.toml", []byte(tc.text))
		wantErrorText(t, name, err, tc.want)
	}
}
