// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"testing"

	"funlab.casa/omen/internal/testutil/fleettest"
)

func TestHosts(t *testing.T) {
	f := server.New(t)
	types(t, "", "hosts").ends(0, "no such host")
	web3 := f.Enrol("web3", "nginx", "web3.example.test")
	f.Enrol("web4", "nginx", "web4.example.test")
	web3.Renew(fleettest.PKI, "web3.nginx", "web3.example.test")
	types(t, "", "hosts").ends(0, `(?m)^NAME +STATE +LAST SEEN +AGENT +BOOT +CERTIFICATES$`,
		`(?m)^web3 +active +\d+s ago +unknown +not judged +nginx ends in 23h, as issued$`, `(?m)^web4 +active +never +unknown +not judged +-$`)
	types(t, "", "hosts", "web*", "--ends-within", "7d").ends(0, "web3")
	types(t, "", "hosts", "--ends-within", "1h").ends(0, "no such host")
	types(t, "", "hosts", "--unseen", "soon").ends(2, "soon")
	types(t, "", "hosts", "--state", "dead").ends(2, "dead")
	var hosts []struct {
		Name         string
		Certificates []struct{ Name, Serial, Ends string }
	}
	types(t, "", "hosts", "--output", "json", "web3").read(&hosts)
	if len(hosts) != 1 || hosts[0].Name != "web3" || hosts[0].Certificates[0].Serial == "" {
		t.Errorf("%+v", hosts)
	}
	t.Setenv("BAO_TOKEN", "s.unknown")
	types(t, "", "hosts").ends(3, "omen: error: .*HTTP 403")
	t.Setenv("BAO_ADDR", "https://"+hangsUp(t))
	types(t, "", "hosts").ends(4, "omen: error: ")
}
