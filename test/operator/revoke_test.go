// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
)

type revokeFleet struct {
	*fleettest.Fleet
	t        *testing.T
	document string
}

func newRevokeFleet(t *testing.T) *revokeFleet {
	f := newFleet(t)
	return &revokeFleet{Fleet: f, t: t, document: f.StoreJoinDocument()}
}

// setNames replaces the names in the host's role.
func (f *revokeFleet) setNames(host string, names ...string) {
	f.WritePKIRole(fleettest.PKIPath, host+".nginx", names, map[string]any{"allow_wildcard_certificates": true})
}

// install gives the host exactly these names, and a certificate for them that it reports.
func (f *revokeFleet) install(h *fleettest.Host, names ...string) (serial string) {
	f.setNames(h.Name, names...)
	serial = h.Renew(fleettest.PKIPath, h.Name+".nginx", names...)
	f.report(h.Name, serial)
	return serial
}

func (f *revokeFleet) report(host, serial string) {
	reportServed(f.Fleet, host, f.document, "nginx", serial)
}

func (f *revokeFleet) issueByHand(mount, name string) (serial string) {
	f.WritePKIRole(mount, "manual", []string{name}, nil)
	return fmt.Sprint(f.Write(mount+"/issue/manual", map[string]any{"common_name": name})["serial_number"])
}

func (f *revokeFleet) wantSame(what string, got, want []string) {
	f.t.Helper()
	if !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))) {
		f.t.Errorf("%s: got %q, want %q", what, got, want)
	}
}

func (f *revokeFleet) wantCRL(mount string, serials ...string) {
	f.t.Helper()
	f.wantSame("CRL of "+mount, f.RevokedSerials(mount), serials)
}

type wantedLists struct {
	code                int
	shared, unexplained []string
}

// quarantine revokes the hosts' certificates, and checks the serial numbers in the JSON output.
func (f *revokeFleet) quarantine(hosts string, want wantedLists) {
	f.t.Helper()
	got := runOmenLine(f.t, "quarantine --revoke -y --json "+hosts)
	got.expect(want.code)
	var output struct{ Shared, Unexplained, Unpublished []struct{ Serial string } }
	got.decodeJSON(&output)
	serials := func(list []struct{ Serial string }) (serials []string) {
		for _, c := range list {
			serials = append(serials, c.Serial)
		}
		return serials
	}
	f.wantSame("shared", serials(output.Shared), want.shared)
	f.wantSame("unexplained", serials(output.Unexplained), want.unexplained)
	f.wantSame("unpublished", serials(output.Unpublished), nil)
}

func TestRevokeReportsCertificateThatIsOnNoCRL(t *testing.T) {
	t.Parallel()
	for path, fields := range map[string]map[string]any{
		"config/crl":     {"disable": true},
		"issuer/default": {"usage": "read-only,issuing-certificates"},
	} {
		t.Run(path, func(t *testing.T) {
			f := newRevokeFleet(t)
			serial := f.install(f.Enrol("lost", "nginx"), "lost.test")
			f.Write(fleettest.PKIPath+"/"+path, fields)
			runOmenLine(t, "quarantine lost --revoke -y").expect(0, "not on a CRL: lost.test, serial number "+serial, "cRLSign")
		})
	}
}

func TestRevokeUsesRoleWithDNSNameOnlyIfHostMayUseIt(t *testing.T) {
	t.Parallel()
	const role = "lost.example.test"
	f := newRevokeFleet(t)
	own := f.install(f.Enrol("lost", "nginx"), "lost.test")
	f.WritePKIRole(fleettest.PKIPath, role, []string{"mail.test"}, nil)
	mail := fmt.Sprint(f.Write(fleettest.PKIPath+"/issue/"+role, map[string]any{"common_name": "mail.test"})["serial_number"])
	f.quarantine("lost", wantedLists{unexplained: []string{mail}})
	f.wantCRL(fleettest.PKIPath, own)

	f.Write("sys/policies/acl/omen-host-lost", map[string]any{"policy": `path "pki_int/sign/lost.*" { capabilities = ["update"] }`})
	f.quarantine("lost", wantedLists{})
	f.wantCRL(fleettest.PKIPath, own, mail)
}

func TestRevokeAfterNameMovedAway(t *testing.T) {
	t.Parallel()
	f := newRevokeFleet(t)
	lost, next := f.Enrol("lost", "nginx"), f.Enrol("next", "nginx")
	f.install(next, "next.test")
	held := f.install(lost, "lost.test", "www.test")
	f.setNames("lost", "lost.test")
	inUse := f.install(next, "next.test", "www.test")
	f.quarantine("lost", wantedLists{code: 10, shared: []string{held}})

	got := runOmenLine(t, "remove lost --revoke -y")
	got.expect(10, "is reported only by lost.*"+held)
	got.expectAbsent(inUse)
	f.wantSame("hosts", f.List(fleettest.AuthPath+"/host"), []string{"next"})
	f.wantCRL(fleettest.PKIPath)
	got.after("only by lost").revokeNamedCertificate()
	f.wantCRL(fleettest.PKIPath, held)
}

func TestRevokeSparesCertificateThatAnotherHostReports(t *testing.T) {
	t.Parallel()
	f := newRevokeFleet(t)
	inUse := f.install(f.Enrol("web1", "nginx"), "www.test")
	f.setNames("web1", "web1.test")
	own := f.install(f.Enrol("web2", "nginx"), "www.test")
	f.quarantine("web2", wantedLists{code: 10, shared: []string{inUse}})
	f.wantCRL(fleettest.PKIPath, own)
	f.quarantine("web*", wantedLists{})
	f.wantCRL(fleettest.PKIPath, own, inUse)
}

// A quarantined host cannot renew, so the section must not depend on that.
func TestNamedSectionRevokesSharedCertificate(t *testing.T) {
	t.Parallel()
	f := newRevokeFleet(t)
	f.install(f.Enrol("web3", "nginx"), "www.test")
	stolen := f.install(f.Enrol("web4", "nginx"), "www.test")
	got := runOmenLine(t, "quarantine web4 --revoke -y")
	got.expect(10, "not revoked: .*"+stolen)

	section := must.Get(mdtest.FindReferences(got.stdout)[0].Read("../.."))(t)
	command := regexp.MustCompile("[^`\n]*/revoke [^`\n]*").FindString(section)
	runShell(t, strings.NewReplacer("MOUNT", fleettest.PKIPath, "SERIAL", stolen).Replace(command)).expect(0)
	f.wantCRL(fleettest.PKIPath, stolen)
}

func TestRevokeListsPrunedCertificates(t *testing.T) {
	t.Parallel()
	f := newRevokeFleet(t)
	web := f.Enrol("web", "nginx")
	f.WritePKIRole(fleettest.ClientsPKIPath, "web.client", []string{"web.test"}, map[string]any{"client_flag": true, "server_flag": false})
	f.WriteHostPolicy("web", fleettest.ClientsPKIPath+"/sign/web.client")
	client := web.Renew(fleettest.ClientsPKIPath, "web.client", "web.test")
	f.Delete(fleettest.ClientsPKIPath + "/roles/web.client")
	f.WriteHostPolicy("web", webSignPath)
	wildcard := f.install(web, "WEB.test", "*.apps.test")
	pruned := f.install(web, "old.pruned.test")
	keptAddress := f.install(web, "moved.test", "192.0.2.1")
	prunedAddress := f.install(web, "moved.test", "192.0.2.2")
	current := f.install(web, "web.test")
	f.setNames("web", "web.test", "192.0.2.1")
	f.Enrol("next", "nginx", "moved.test")
	f.WritePKIRole(fleettest.PKIPath, "next.broad", []string{"pruned.test"}, map[string]any{"allow_subdomains": true})

	f.quarantine("web", wantedLists{code: 10, shared: []string{client, wildcard, keptAddress}, unexplained: []string{pruned, prunedAddress}})
	f.wantCRL(fleettest.PKIPath, current)
	f.wantCRL(fleettest.ClientsPKIPath)
}

func TestRevokeIgnoresEmailAndLoopbackNames(t *testing.T) {
	t.Parallel()
	f := newRevokeFleet(t)
	f.install(f.Enrol("db", "nginx"), "db.test", "localhost", "127.0.0.1", "::1")
	web := f.Enrol("web", "nginx")
	current := f.install(web, "web.test", "localhost", "127.0.0.1", "::1")
	withEmail := web.Renew(fleettest.PKIPath, "web.nginx", "web.test", "x@web.test")
	f.quarantine("web", wantedLists{})
	f.wantCRL(fleettest.PKIPath, current, withEmail)
}

func TestFalseReportNeitherRevokesNorBlocksRemoval(t *testing.T) {
	t.Parallel()
	f := newRevokeFleet(t)
	other := f.install(f.Enrol("db", "nginx"), "db.test")
	ca := f.Write(fleettest.PKIPath+"/root/rotate/internal", map[string]any{"common_name": "Root", "key_type": "ec"})
	for _, test := range []struct{ host, serial, want string }{
		{host: "other", serial: other, want: "is reported by db and other"},
		{host: "printer", serial: f.issueByHand(fleettest.PKIPath, "printer.test"), want: "no PKI role confirms"},
		{host: "ca", serial: fmt.Sprint(ca["serial_number"]), want: "cannot find"},
		{host: "invented", serial: "01:02:03", want: "cannot find"},
	} {
		f.Enrol(test.host, "nginx", "web.test")
		f.report(test.host, test.serial)
		runOmenLine(t, "remove --revoke -y "+test.host).expect(10, "not revoked: .*"+test.want+".*"+test.serial)
	}
	f.wantCRL(fleettest.PKIPath)
	f.wantSame("hosts", f.List(fleettest.AuthPath+"/host"), []string{"db"})
}

func TestRemoveFinishesAfterLastRoleWasPruned(t *testing.T) {
	t.Parallel()
	f := newRevokeFleet(t)
	held := f.install(f.Enrol("web", "nginx"), "web.test")
	f.Delete(fleettest.PKIPath + "/roles/web.nginx")
	got := runOmenLine(t, "quarantine web --revoke -y")
	got.expect(10, held)
	got.revokeNamedCertificate()
	f.wantCRL(fleettest.PKIPath, held)
	runOmenLine(t, "remove web --revoke -y").expect(0, "the host has no valid certificate")
}

func TestUnexplainedCertificatesAreShortenedOnlyInText(t *testing.T) {
	t.Parallel()
	f := newRevokeFleet(t)
	own := f.install(f.Enrol("web", "nginx"), "*.example.test")
	var printers []string
	for range 12 {
		printers = append(printers, f.issueByHand(fleettest.PKIPath, "printer.example.test"))
	}
	f.quarantine("web", wantedLists{unexplained: printers})
	got := runOmenLine(t, "remove web --revoke -y")
	got.expect(0, "found no valid certificate with", "and 2 more")
	if count := strings.Count(got.stdout, "printer.example.test in pki_int, serial number "); count != 10 {
		t.Errorf("the text lists %d certificates", count)
	}
	got.runHint("bao list").expect(0, append(printers, "printer.example.test")...)
	f.wantCRL(fleettest.PKIPath, own)
}

func TestRevokeInEarlierMount(t *testing.T) {
	t.Parallel()
	f := newRevokeFleet(t)
	storePolicies(t, f.Fleet)
	f.MountPKI("pki_old")
	serials := map[string]string{}
	for host, role := range map[string]string{"web": "web.nginx", "renamed": "former.nginx", "db": "db.nginx"} {
		h := f.Enrol(host, "nginx", host+".test")
		f.WritePKIRole("pki_old", role, []string{host + ".test"}, nil)
		f.WriteHostPolicy(host, "pki_old/sign/"+role)
		serials[host] = h.Renew("pki_old", role, host+".test")
		f.report(host, serials[host])
	}
	f.setNames("renamed", "renamed.test", "www.test")
	f.setNames("db", "db.test", "www.test")
	f.setNames("web", "web.test", "new.test")
	f.WritePKIRole(fleettest.PKIPath, "renamed.broad", []string{"office.test"}, map[string]any{"allow_subdomains": true})
	shared := []string{f.issueByHand("pki_old", "www.test"), f.issueByHand("pki_old", "new.test")}
	printer := f.issueByHand("pki_old", "printer.office.test")
	f.quarantine("web renamed", wantedLists{code: 10, shared: shared, unexplained: []string{printer}})
	f.wantCRL("pki_old", serials["web"], serials["renamed"])

	// The staff policies cover only the current mounts.
	f.Write("sys/policies/acl/released", map[string]any{"policy": releasedOnCallPolicy})
	setenv(t, "BAO_TOKEN", f.CreateToken("released"))
	runOmenLine(t, "quarantine db --revoke -y").expect(10, "cannot find.*"+serials["db"], "not checked: whether db may use further")
	setenv(t, "BAO_TOKEN", f.CreateToken("omen-operator"))
	runOmenLine(t, "remove db --revoke -y").expect(10, "any certificate from pki_old", serials["db"]+" in pki_old", "(?m)^done$")
}

func TestRemoveWithRestrictedToken(t *testing.T) {
	t.Parallel()
	f := newRevokeFleet(t)
	storePolicies(t, f.Fleet)
	held := f.install(f.Enrol("web", "nginx"), "web.test")
	f.WriteSiteRole(fleettest.PKIPath, "web.nginx", "web.test")
	f.Write("sys/policies/acl/omen-host-web", map[string]any{"policy": `path "ssh/sign/web" { capabilities = ["update"] }`})
	setenv(t, "BAO_TOKEN", f.CreateToken("omen-operator", "restricted"))
	removeWithout := func(path string) *result {
		f.Write("sys/policies/acl/restricted", map[string]any{"policy": `path "` + path + `" { capabilities = ["deny"] }`})
		return runOmenLine(t, "remove web --revoke -y")
	}
	removeWithout("pki_int/certs/*").expect(3, "nothing was removed.*leave out --revoke")
	removeWithout("pki_int/revoke").expect(3, "nothing was removed.*leave out --revoke")
	removeWithout("pki_keylime_clients/certs/*").expect(0, "not checked: pki_keylime_clients")
	f.wantCRL(fleettest.PKIPath, held)
}
