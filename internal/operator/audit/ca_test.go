// SPDX-License-Identifier: Apache-2.0

package audit

import (
	"fmt"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/testutil/baostub"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/x509util"
)

func TestAuditReportsForeignRootThatIsNotAnnounced(t *testing.T) {
	s := baostub.Start(t)
	root := x509util.EncodePEM(s.Server.Certificate())
	document := must.Get(joindoc.Document{
		Addresses: []string{s.Server.URL}, AuthPath: "auth/tpm", Role: "omen", ServerCA: root, PKI: joindoc.Mount{Path: "pki_int", Root: root},
	}.Encode())(t)
	digest := joindoc.Digest(document)
	s.Set("auth/tpm/fleet", openbao.Lock{Digest: digest})
	s.Set("auth/tpm/join-document/"+digest, openbao.Fields{"document": string(document)})
	own := x509util.Fingerprint(s.Server.Certificate())
	web := openbao.Host{Name: "web", Report: &openbao.Report{Document: digest, Roots: []string{own, "9f"}}}
	for want, listing := range map[string]any{
		"9f has never belonged to the fleet, but is trusted by web": baostub.Listing{digest: nil},
		"cannot check for unknown roots":                            baostub.Denied(),
	} {
		s.Set("auth/tpm/join-document", listing)
		a := &auditor{bao: s.Client, hosts: []openbao.Host{web}}
		a.checkForeignRoots()
		baostub.CheckText(t, fmt.Sprint(a.result), want, own)
	}
}
