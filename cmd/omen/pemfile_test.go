// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// newSparseFile creates a sparse file of 64 MiB and returns its path.
func newSparseFile(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "huge.pem")
	must.OK(t, os.WriteFile(path, nil, 0o600))
	must.OK(t, os.Truncate(path, 64<<20))
	return path
}

func TestInitRejectsOversizedFiles(t *testing.T) {
	for _, flag := range []string{"--virtual-roots", "--pki-root"} {
		code, _, stderr := runOmen(t, "init", flag, newSparseFile(t))
		if code != exitUsage || !strings.Contains(stderr, flag) || !strings.Contains(stderr, "more than 1048576 bytes") {
			t.Errorf("%s: exit code %d: %s", flag, code, stderr)
		}
	}
}

func TestInitPEMInputSources(t *testing.T) {
	dir := t.TempDir()
	must.OK(t, os.WriteFile(dir+"/root.pem", []byte("root"), 0o600))
	must.OK(t, os.WriteFile(dir+"/input", []byte("virtual"), 0o600))
	input, err := os.Open(dir + "/input")
	must.OK(t, err)
	defer input.Close()
	defer func(saved *os.File) { os.Stdin = saved }(os.Stdin)
	os.Stdin = input

	c := new(cli)
	parser, err := newParser(c, io.Discard, io.Discard)
	must.OK(t, err)
	_, err = parser.Parse([]string{"init", "--pki-root", dir + "/root.pem", "--virtual-roots", "-"})
	must.OK(t, err)
	if string(c.Init.PKIRoot) != "root" || string(c.Init.Virtual) != "virtual" {
		t.Errorf("read %q and %q", c.Init.PKIRoot, c.Init.Virtual)
	}
}

func TestOversizedTLSFilesAreRejected(t *testing.T) {
	hugeFile := newSparseFile(t)
	for variable, path := range map[string]string{
		"BAO_CACERT": hugeFile, "VAULT_CACERT": hugeFile, "BAO_CAPATH": filepath.Dir(hugeFile), "BAO_CLIENT_CERT": hugeFile, "BAO_CLIENT_KEY": os.DevNull,
	} {
		t.Run(variable, func(t *testing.T) {
			t.Setenv("BAO_ADDR", "invalid")
			t.Setenv(variable, path)
			code, _, stderr := runOmen(t, "hosts")
			if code != exitOther || !strings.Contains(stderr, "is not a regular file of at most 16 MiB") {
				t.Errorf("exit code %d: %s", code, stderr)
			}
		})
	}
}

func TestOversizedTokenHelperOutputIsRejected(t *testing.T) {
	home := t.TempDir()
	must.OK(t, os.WriteFile(home+"/helper", []byte("#!/bin/sh\nhead -c 9000000 /dev/zero >&2\nexec head -c 9000000 /dev/zero\n"), 0o700))
	must.OK(t, os.WriteFile(home+"/.bao", []byte(`token_helper = "`+home+`/helper"`), 0o600))
	t.Setenv("HOME", home)
	t.Setenv("BAO_ADDR", "https://bao.example.test:8200")
	t.Setenv("BAO_TOKEN", "")
	code, _, stderr := runOmen(t, "hosts")
	if code != exitOther || !strings.Contains(stderr, "more than 65536 bytes") || len(stderr) > 1<<16 {
		t.Errorf("exit code %d, %d bytes: %.200s", code, len(stderr), stderr)
	}
}
