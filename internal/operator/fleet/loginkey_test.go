// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"fmt"
	"strings"
	"testing"
)

func TestLoginKeySetting(t *testing.T) {
	value := `"ed25519-` + strings.Repeat("a", 64) + `"`
	for _, tc := range []struct{ shared, own, want string }{
		{shared: "true", own: value, want: "<nil>"},
		{shared: value, own: "true", want: "<nil>"},
		{shared: value, own: value, want: "host b has the same login key as host a"},
		{shared: `"true"`, own: "true", want: "invalid value for login_key"},
		{shared: "false", own: `"ed25519-aa"`, want: "invalid value for login_key"},
	} {
		const file = "server = 'https://bao.test:8200'\n[defaults]\nnginx = '{host}.test'\nlogin_key = %s\n[host.a]\n[host.b]\nlogin_key = %s\n"
		if _, err := Parse("fleet.toml", fmt.Appendf(nil, file, tc.shared, tc.own)); !strings.Contains(fmt.Sprint(err), tc.want) {
			t.Errorf("%+v: %v", tc, err)
		}
	}
}
