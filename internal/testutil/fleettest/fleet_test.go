// SPDX-License-Identifier: Apache-2.0

package fleettest

import (
	"os"
	"testing"

	"funlab.casa/omen/attest"
)

var server *Server

func TestMain(m *testing.M) { os.Exit(Main(m, &server)) }

func TestOnlyEnrolledHostGetsCertificate(t *testing.T) {
	f := server.NewFleet(t)
	if _, rule := f.NewHost("stranger").TryLogin(); rule != attest.RuleHostUnknown {
		t.Errorf("an unenrolled host was rejected by %q", rule)
	}
	h := f.Enrol("web1", "nginx", "web1.example.test", "10.0.0.1")
	serial := h.Renew(PKIPath, "web1.nginx", "web1.example.test", "10.0.0.1")
	if f.Read(PKIPath+"/cert/"+serial) == nil {
		t.Error("the certificate is not stored")
	}
	if got := f.List(AuthPath + "/host"); len(got) != 1 {
		t.Errorf("hosts %v", got)
	}
}
