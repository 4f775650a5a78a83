// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"archive/tar"
	"archive/zip"
	"bytes"
	"compress/gzip"
	"crypto/ed25519"
	"strings"
	"testing"

	"filippo.io/age"
	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/testutil/must"
)

const hclConfig = `api_addr = "https://bao:8200"
cluster_addr = "https://bao:8201"
storage "raft" {
  path    = "/data"
  node_id = "one"
}
listener "tcp" {
  address     = "127.0.0.1:8100"
  tls_disable = true
}
listener "tcp" {
  address       = "[::]:8200"
  tls_cert_file = "/tls.crt"
  tls_key_file  = "/tls.key"
}
audit "file" "disk" { options { file_path = "/var/log/bao/audit.log" } }
audit "file" "journal" { options = { file_path = "stdout" } }
`

func TestParseServerConfig(t *testing.T) {
	want := ServerConfig{
		APIAddress: "https://bao:8200", ClusterAddress: "https://bao:8201", DataDir: "/data", StorageDir: "/data", NodeID: "one",
		Listener: Listener{Address: "[::]:8200", CertificateFile: "/tls.crt"},
		TLSFiles: []string{"/tls.crt", "/tls.key"}, AuditLogs: []string{"/var/log/bao/audit.log"},
	}
	for _, text := range []string{hclConfig, strings.ReplaceAll(hclConfig, "\n", "\r\n")} {
		if diff := cmp.Diff(want, must.Get(ParseServerConfig([]byte(text)))(t)); diff != "" {
			t.Error(diff)
		}
	}
}

func TestTextFinderFindsTextAcrossWrites(t *testing.T) {
	for input, want := range map[string]bool{"a/keys/idb": true, "a/keys/ibd": false} {
		finder := &textFinder{text: []byte("/keys/id")}
		for _, b := range []byte(input) {
			must.Get(finder.Write([]byte{b}))(t)
		}
		if finder.isFound != want {
			t.Errorf("%s: found is %t", input, finder.isFound)
		}
	}
}

func TestIsSSHKey(t *testing.T) {
	const pem = "-----BEGIN RSA PRIVATE KEY-----"
	if !isSSHKey("/etc/omen/id_rsa", []byte(pem)) || isSSHKey("/etc/openbao/tls.key", []byte(pem)) {
		t.Error("only the name tells an SSH key in PEM format from a TLS key")
	}
}

func TestArchiveThatNoRestoreCouldOpenIsAnError(t *testing.T) {
	_, signer, _ := ed25519.GenerateKey(nil)
	keys := &machineKeys{KeyID: "id", recipient: must.Get(age.GenerateHybridIdentity())(t).Recipient(), signer: signer}
	manifest := &Manifest{LeftOut: []string{strings.Repeat("x", maxManifestSize)}}
	if err := writeArchive(new(bytes.Buffer), keys, manifest, func(*tar.Writer) error { return nil }); err == nil {
		t.Error("the archive was written")
	}
}

func FuzzReadManifest(f *testing.F) {
	_, signer, _ := ed25519.GenerateKey(nil)
	keys := &machineKeys{KeyID: "id", recipient: must.Get(age.GenerateHybridIdentity())(f).Recipient(), signer: signer}
	for _, tag := range []string{"v7", "$(id)"} {
		var seed bytes.Buffer
		must.OK(f, writeArchive(&seed, keys, &Manifest{Keylime: &KeylimePart{Tag: tag}}, func(*tar.Writer) error { return nil }))
		f.Add(seed.Bytes())
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		archive, err := zip.NewReader(bytes.NewReader(data), int64(len(data)))
		if err != nil {
			return
		}
		b, err := readManifest(archive)
		if err == nil && strings.ContainsAny(b.Manifest.KeyID+b.Manifest.Host+b.Manifest.KeylimeTag(), "/$ \n") {
			t.Errorf("accepted %+v", b.Manifest)
		}
	})
}

func FuzzReadSnapshot(f *testing.F) {
	for _, last := range []string{"SHA256SUMS.sealed", "SHA256SUMS"} {
		var seed bytes.Buffer
		compressed := gzip.NewWriter(&seed)
		members := tar.NewWriter(compressed)
		must.OK(f, members.WriteHeader(&tar.Header{Name: last}))
		must.OK(f, members.Close())
		must.OK(f, compressed.Close())
		if _, err := readSnapshot(bytes.NewReader(seed.Bytes()), ""); (err == nil) != (last == "SHA256SUMS.sealed") {
			f.Errorf("a snapshot that ends with %s: %v", last, err)
		}
		f.Add(seed.Bytes())
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		if facts, err := readSnapshot(bytes.NewReader(data), "id"); err == nil && facts.sha256 == "" {
			t.Error("no checksum")
		}
	})
}
