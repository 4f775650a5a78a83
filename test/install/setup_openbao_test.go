// SPDX-License-Identifier: Apache-2.0

package install

import (
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
)

// unfinishedSetupScript defines setup, which runs "omen-setup openbao" until it starts OpenBao, and certify_for,
// which installs a site's own certificate with the same subject as omen-setup's.
const unfinishedSetupScript = `
tls=/opt/openbao/tls
chmod 0700 $tls
setup() { HOME=$PWD omen-setup openbao "$1" 2>&1 || true; }
certify_for() {
	openssl req -x509 -newkey ed25519 -nodes -keyout $tls/tls.key -out $tls/tls.crt -subj /O=OpenBao/CN=OpenBao -addext subjectAltName=DNS:$1 2>/dev/null
}
finish() { sed -i /client_c/d /etc/openbao/openbao.hcl; rm $tls/omen-setup.*; touch /opt/openbao/data/vault.db; }
names() { openssl x509 -in $tls/tls.crt -noout -ext subjectAltName | cat - /etc/openbao/openbao.hcl /etc/profile.d/openbao.sh | grep -oE '(//|DNS:)[a-z.]+' | sort -u | xargs; }
`

func TestSetupOfOpenBaoWritesItsFiles(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	dist := must.Get(filepath.Abs("../../dist"))(t)
	nstest.Mount(t, "tmpfs", "/run", "tmpfs", 0, "")
	for _, tc := range []struct{ name, script, want string }{
		{"a corrected name", "setup boa; touch active /opt/openbao/data/vault.db; setup bao; names", "\n//bao DNS:bao"},
		{"the name openbao", "setup openbao; names", "\n//openbao DNS:openbao"},
		{"the site's certificate stays", "certify_for boa; setup boa; setup bao | grep -c 'not valid for bao'; names", "\n1\n//boa DNS:boa"},
		{"an edited configuration stays", "setup boa; echo ui=true >>/etc/openbao/openbao.hcl; setup bao | grep -c edited; names", "\n1\n//boa DNS:boa"},
		{"an edited profile stays", "setup boa; echo umask 077 >>/etc/profile.d/openbao.sh; setup bao | grep -c exists; names", "\n1\n//boa DNS:boa"},
		{"a profile without the token's path", "setup boa; sed -i '3,$d' /etc/profile.d/openbao.sh; setup bao; names", "\n//bao DNS:bao"},
		{"a finished setup keeps its name", "setup boa; finish; setup bao | grep -c 'with the name boa'; names", "\n1\n//boa DNS:boa"},
		{"the port is taken", "echo LISTEN >listeners; setup bao | grep -c 'on port 8200'; cat /etc/openbao/openbao.hcl", "1\npackaged"},
		{"users can read only the certificate", "setup bao; stat -c %a $tls $tls/tls.crt $tls/tls.key", "\n711\n644\n600"},
		{"the site's key stays private", "certify_for bao; chmod 644 $tls/tls.key; chmod 600 $tls/tls.crt; setup bao; stat -c %a $tls/tls.crt $tls/tls.key", "\n644\n640"},
		{"a certificate with its key stays private", "certify_for bao; cat $tls/tls.key >>$tls/tls.crt; setup bao; stat -c %a $tls/tls.crt", "\n640"},
		{"root's token is under /run", `setup bao; . /etc/profile.d/openbao.sh; echo "$BAO_TOKEN_PATH"`, "\n/run/openbao-token"},
		{"other users keep their token's file", `setup bao; id() { echo 1000; }; . /etc/profile.d/openbao.sh; echo "${BAO_TOKEN_PATH-unset}"`, "\nunset"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			run := enterAgentImageHost(t)
			output, ok := run("umask 022; dist=" + dist + "\n" + setupHostScript + unfinishedSetupScript + tc.script)
			if !ok || !strings.HasSuffix(output, tc.want) {
				t.Errorf("got:\n%s\nwant it to end with %q", output, tc.want)
			}
		})
	}
}
