// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"maps"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/listenerca"
	"funlab.casa/omen/internal/testutil/must"
)

func TestPrivateKeyIsSavedOnlyIfItIsNotForSSH(t *testing.T) {
	ca := must.Get(listenerca.New("test"))(t)
	certificatePEM, keyPEM, err := ca.IssueServerCert("bao", []string{"bao.example.test"}, nil)
	must.OK(t, err)
	certificate, key := string(certificatePEM), string(keyPEM)
	for name, tc := range map[string]struct {
		path, content string
		others        files
		isSaved       bool
	}{
		"any name":                  {"/etc/omen/copy.pem", key, nil, false},
		"next to a CA":              {"/etc/openbao/copy.pem", key, files{"/etc/openbao/ca.pem": string(ca.PEM())}, false},
		"named for a copy program":  {"/etc/omen/key", key, files{"/etc/omen/backup.env": "SSH_KEY=/etc/omen/key\n", ServerConfigFile: `key = "key"`}, false},
		"encrypted":                 {"/etc/omen/copy", "-----BEGIN ENCRYPTED PRIVATE KEY-----\n", nil, false},
		"OpenSSH's format":          {"/etc/omen/copy", "cat <<END\n-----BEGIN OPENSSH PRIVATE KEY-----\n", nil, false},
		"PuTTY's format":            {"/etc/omen/copy", "PuTTY-User-Key-File-3: ssh-ed25519\n", nil, false},
		"public half":               {"/etc/omen/copy", key + certificate, files{"/etc/omen/copy.pub": "ssh-rsa AAAA"}, false},
		"with its certificate":      {"/etc/omen/client.pem", key + certificate, nil, true},
		"next to its certificate":   {"/etc/omen/a.key", key, files{"/etc/omen/b.crt": certificate}, true},
		"OpenBao's listener":        {"/srv/tls.key", key, files{ServerConfigFile: `listener "tcp" { tls_key_file = "/srv/tls.key" }`}, true},
		"OpenBao's seal":            {"/etc/openbao/seal.key", key, files{ServerConfigFile: `seal "transit" { tls_client_key = "/etc/openbao/seal.key" }`}, true},
		"a job's client key":        {"/etc/omen/job.key", key, files{"/etc/omen/status.env": "BAO_CLIENT_KEY='/etc/omen/job.key'\n"}, true},
		"Keylime's key":             {"/etc/keylime/tls/own.pem", key, files{"/etc/keylime/verifier.conf.d/10.conf": "[verifier]\nclient_key = own.pem\n"}, true},
		"a cloud's service account": {"/etc/openbao/kms.json", `{"private_key": "-----BEGIN PRIVATE KEY-----\n"}`, nil, true},
	} {
		contents := files{ServerConfigFile: "", "/etc/systemd/system/multi-user.target.wants/keylime_verifier.service": "", tc.path: tc.content}
		maps.Copy(contents, tc.others)
		manifest := &Manifest{OpenBao: new(OpenBaoPart)}
		saved, _ := collectFiles(t, newMachine(t, contents), manifest) // the verifier has no database
		isSaved := saved[string(MachineFiles)+tc.path]+saved[string(KeylimeSettings)+tc.path] != ""
		isListed := strings.Contains(strings.Join(manifest.LeftOut, "\n"), tc.path+", ")
		if isSaved != tc.isSaved || isListed == isSaved {
			t.Errorf("%s: saved: %t, left out: %q", name, isSaved, manifest.LeftOut)
		}
	}
}
