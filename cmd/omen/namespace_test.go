// SPDX-License-Identifier: Apache-2.0

package main

import (
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/testutil/baostub"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/x509util"
)

const stubServerLine = "server = 'https://bao.example.test:8200'\n"

// startStagingStub serves a fleet in the namespace "staging" with the joined host "web", and changes to
// an empty directory. Other namespaces are denied.
func startStagingStub(t *testing.T) *baostub.Stub {
	t.Helper()
	t.Chdir(t.TempDir())
	s := baostub.Start(t)
	front := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("X-Vault-Namespace") != "staging" {
			http.Error(w, `{"errors": ["permission denied"]}`, http.StatusForbidden)
			return
		}
		s.ServeHTTP(w, r)
	}))
	t.Cleanup(front.Close)
	t.Setenv("BAO_ADDR", front.URL)
	root := x509util.EncodePEM(s.Server.Certificate())
	document := must.Get(joindoc.Document{
		Addresses: []string{"https://bao.example.test:8200"}, Namespace: "staging", AuthPath: "auth/tpm", Role: "omen", ServerCA: root,
		PKI: joindoc.Mount{Path: "pki_int", Root: root},
	}.Encode())(t)
	s.Set("auth/tpm/fleet", openbao.Lock{Digest: joindoc.Digest(document)})
	s.Set("auth/tpm/join-document/"+joindoc.Digest(document), openbao.Fields{"document": string(document)})
	s.Set("pki_int/issuer/default/json", openbao.Fields{"certificate": root})
	s.Set("auth/tpm/hosts/detailed", baostub.Listing{"web": openbao.Host{AKName: "00", State: openbao.StateActive, Roles: []string{"omen"}}})
	s.Set("sys/internal/ui/mounts", openbao.Fields{"auth": openbao.Mounts{"tpm/": {Type: "tpm"}}, "secret": openbao.Mounts{"pki_int/": {Type: "pki"}}})
	return s
}

func TestCommandsUseNamespaceOfFleetFile(t *testing.T) {
	const staging, mismatch = "namespace = 'staging'\n", "does not match BAO_NAMESPACE"
	startStagingStub(t)
	must.OK(t, os.WriteFile("other.toml", []byte(stubServerLine+staging), 0o600))
	for _, tc := range []struct {
		file, variable, command string
		code                    int
		want                    string
	}{
		{staging, "", "plan", 0, "namespace: staging"},
		{staging, "staging/", "plan", 0, "namespace: staging"},
		{"", "staging", "plan", 0, "namespace: staging"},
		{"", "", "plan", exitRefused, "denied"},
		{"namespace = ''", "staging", "plan", exitUsage, mismatch},
		{"namespace = 1", "", "plan", exitUsage, "not the name of a namespace"},
		{"namespace = 'a/../b'", "", "plan", exitUsage, "not the name of a namespace"},
		{staging, "prod", "apply", exitUsage, mismatch},
		{staging, "prod", "status", exitUsage, mismatch},
		{staging, "prod", "audit", exitUsage, mismatch},
		{staging, "prod", "init", exitUsage, mismatch},
		{staging, "prod", "remove web", exitUsage, mismatch},
		{"", "prod", "enable web -f other.toml", exitUsage, mismatch},
		{"", "", "plan -f other.toml", 0, "for other.toml, run: export BAO_NAMESPACE=staging"},
		{staging + "[host.web]\nnginx = 'web.test'", "", "plan --no-ssh --commands", exitDifference, "export BAO_NAMESPACE=staging\nbao "},
		{staging + "mistake = 1", "", "hosts", 0, "web"},
		{staging + "[host", "", "hosts", exitUsage, "TOML syntax"},
		{staging + "[host", "staging", "hosts", 0, "web"},
		{"[host", "", "hosts", exitRefused, "denied"},
	} {
		t.Setenv("BAO_NAMESPACE", tc.variable)
		must.OK(t, os.WriteFile(defaultFleetFile, []byte(stubServerLine+tc.file), 0o600))
		code, stdout, stderr := runOmen(t, strings.Fields(tc.command)...)
		if code != tc.code || !strings.Contains(stdout+stderr, tc.want) {
			t.Errorf("%+v: exit code %d\n%s%s", tc, code, stdout, stderr)
		}
	}
}
