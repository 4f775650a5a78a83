// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/fleettest"
)

func TestHostsCommand(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	runOmen(t, "", "hosts").expect(0, "no hosts found")
	web3 := f.Enrol("web3", "nginx", "web3.example.test")
	f.Enrol("web4", "nginx", "web4.example.test")
	web3.Renew(fleettest.PKIPath, "web3.nginx", "web3.example.test")
	runOmen(t, "", "hosts").expect(0, `(?m)^NAME +STATE +LAST SEEN +AGENT +BOOT +CERTIFICATES$`,
		`(?m)^web3 +active +\d+s ago +unknown +not checked +nginx expires in 23h, issued$`, `(?m)^web4 +active +never +unknown +not checked +-$`)
	runOmen(t, "", "hosts", "web*", "--expires-within", "7d").expect(0, "web3")
	runOmen(t, "", "hosts", "--expires-within", "1h").expect(0, "no hosts found with a certificate that expires within 1h")
	runOmen(t, "", "hosts", "--not-seen-for", "soon").expect(2, "soon")
	runOmen(t, "", "hosts", "--state", "dead").expect(2, "dead")
	var hosts []struct {
		Name         string
		Certificates []struct{ Name, Serial, Ends string }
	}
	runOmen(t, "", "hosts", "--output", "json", "web3").decodeJSON(&hosts)
	if len(hosts) != 1 || hosts[0].Name != "web3" || hosts[0].Certificates[0].Serial == "" {
		t.Errorf("%+v", hosts)
	}
	setenv(t, "BAO_TOKEN", "s.unknown")
	runOmen(t, "", "hosts").expect(3, "omen: error: .*HTTP 403")
	setenv(t, "BAO_ADDR", "https://"+startClosingListener(t))
	runOmen(t, "", "hosts").expect(4, "omen: error: ")
}

func TestDebugLogShowsRequestsButNoToken(t *testing.T) {
	t.Parallel()
	newFleet(t)
	r := runOmen(t, "", "hosts", "--log-level=debug")
	r.expect(0, `level=DEBUG msg=request method=GET host=\S+ path=/v1/auth/tpm/\S+ status=\d+`)
	if token := getenv(t, "BAO_TOKEN"); strings.Contains(r.stderr, token) {
		t.Errorf("the log has the token %q", token)
	}
	if quiet := runOmen(t, "", "hosts"); quiet.stderr != "" {
		t.Errorf("without the flag, omen logs:\n%s", quiet.stderr)
	}
}
