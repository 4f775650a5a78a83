// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"funlab.casa/omen/internal/shared/savedpaths"
	"funlab.casa/omen/internal/testutil/must"
)

type files = map[string]string

func newMachine(t *testing.T, contents files) Machine {
	t.Helper()
	m := Machine{Root: t.TempDir()}
	must.OK(t, os.MkdirAll(m.Path(copyParentDir), 0o755))
	for name, content := range contents {
		must.OK(t, os.MkdirAll(filepath.Dir(m.Path(name)), 0o755))
		must.OK(t, os.WriteFile(m.Path(name), []byte(content), 0o600))
	}
	return m
}

// collectFiles returns the regular files of a machine's archive, by their names in the tar file.
func collectFiles(t *testing.T, m Machine, manifest *Manifest) (saved files, err error) {
	t.Helper()
	var archive bytes.Buffer
	writer := tar.NewWriter(&archive)
	c := &collector{Machine: m, manifest: manifest}
	c.collect(t.Context(), writer)
	must.OK(t, writer.Close())
	saved = files{}
	for entries := tar.NewReader(&archive); ; {
		header, err := entries.Next()
		if errors.Is(err, io.EOF) {
			return saved, errors.Join(c.failures...)
		}
		must.OK(t, err)
		if header.Typeflag == tar.TypeReg {
			saved[header.Name] = string(must.Get(io.ReadAll(entries))(t))
		}
	}
}

func TestLargeFileIsLeftOutAndCostsNothingElse(t *testing.T) {
	const config = `listener "tcp" { tls_cert_file = "/opt/openbao/tls/tls.crt" }`
	for _, large := range []string{"/etc/openbao/a-plugin", ConfigDir + "/a-log", savedpaths.PackageCache + "/packages/a-record"} {
		m := newMachine(t, files{large: "", ServerConfigFile: config, "/opt/openbao/tls/tls.crt": "certificate", StatusEnvironment: "A=1", savedpaths.PackageCache + "/packages/b": "b"})
		must.OK(t, os.Truncate(m.Path(large), maxFileSize+1))
		manifest := &Manifest{OpenBao: new(OpenBaoPart)}
		saved := must.Get(collectFiles(t, m, manifest))(t)
		if len(saved) != 4 || !slices.Contains(manifest.LeftOut, large+", which is larger than 64 MiB") {
			t.Errorf("%s: saved %q, and left out %q", large, saved, manifest.LeftOut)
		}
	}
}

func TestUnreadableFileCostsNoOtherFile(t *testing.T) {
	const config = `listener "tcp" { tls_cert_file = "/missing.crt", tls_client_ca_file = "/clients.crt" }`
	m := newMachine(t, files{ServerConfigFile: config, "/clients.crt": "clients"})
	must.OK(t, os.Symlink("a-loop", m.Path("/etc/openbao/a-loop")))
	manifest := &Manifest{OpenBao: new(OpenBaoPart)}
	saved, err := collectFiles(t, m, manifest)
	if err == nil || len(saved) != 2 || !slices.Equal(manifest.Failed, []string{"OpenBao's configuration"}) {
		t.Errorf("got %v, the files %q, and the failed parts %q", err, saved, manifest.Failed)
	}
}
