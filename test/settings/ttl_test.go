// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"encoding/json"
	"time"

	"funlab.casa/omen/internal/testutil/must"
)

// testTTL changes the certificate lifetime of a host that has already joined.
func testTTL(f *fixture, lvl level) {
	f.initialize()
	h := f.newHost()
	f.apply(h.fleetTable())
	h.wantLifetime("24h")

	for _, step := range []struct{ value, want string }{{`"7d"`, "168h"}, {`"2160h"`, "2160h"}, {`"90m"`, "90m"}} {
		f.apply(lvl.fleetWith(h, "ttl", step.value, `"36h"`))
		h.run(0, "omen-agent renew")
		h.wantLifetime(step.want)
	}

	f.apply(h.fleetTable())
	h.run(0, "omen-agent renew")
	h.wantLifetime("24h")
}

// wantLifetime checks the lifetime of the installed certificate, and that omen-agent plans to renew
// it after about two thirds of that lifetime.
func (h *host) wantLifetime(duration string) {
	f := h.f
	f.Helper()
	want, err := time.ParseDuration(duration)
	must.OK(f.T, err)
	cert := h.certificate()
	const backdating = time.Minute
	if got := cert.NotAfter.Sub(cert.NotBefore) - backdating; (got - want).Abs() > 5*time.Second {
		f.Errorf("the certificate is valid for %s, want %s", got, want)
	}
	var status struct {
		NextRenewal time.Time `json:"next_renewal"`
	}
	must.OK(f.T, json.Unmarshal([]byte(h.run(0, "omen-agent status --output json")), &status))
	if after := status.NextRenewal.Sub(cert.NotBefore); after < want/2 || after > want*3/4 {
		f.Errorf("a certificate for %s is renewed after %s", want, after)
	}
}
