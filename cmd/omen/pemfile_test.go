// SPDX-License-Identifier: Apache-2.0

package main

import (
	"encoding/pem"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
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
	root, virtual := testca.New(t, "root").RootPEM, testca.New(t, "virtual").RootPEM
	must.OK(t, os.WriteFile(dir+"/root.pem", root, 0o600))
	must.OK(t, os.WriteFile(dir+"/input", virtual, 0o600))
	input, err := os.Open(dir + "/input")
	must.OK(t, err)
	defer input.Close()
	defer func(saved *os.File) { os.Stdin = saved }(os.Stdin)
	os.Stdin = input

	options := must.Get(parseInit(t, "--pki-root", dir+"/root.pem", "--virtual-roots", "-").options(io.Discard))(t)
	if options.PKIRoot != string(root) || options.VirtualRoots != string(virtual) {
		t.Errorf("read %q and %q", options.PKIRoot, options.VirtualRoots)
	}
}

func parseInit(t *testing.T, args ...string) *initCommand {
	t.Helper()
	c := new(cli)
	parser := must.Get(newParser(c, io.Discard, io.Discard))(t)
	must.Get(parser.Parse(append([]string{"init"}, args...)))(t)
	return &c.Init
}

func TestInitUsesEveryPEMFile(t *testing.T) {
	a, b := string(testca.New(t, "a").RootPEM), string(testca.New(t, "b").RootPEM)
	block, _ := pem.Decode([]byte(b))
	t.Chdir(t.TempDir())
	for name, content := range map[string]string{
		"a": a, "b": b, "commented": "# a\n" + a, "no-newline": strings.TrimSpace(a), "der": string(block.Bytes),
		"windows": "\ufeff" + strings.ReplaceAll(b, "\n", "\r\n"), "empty": "", "blank": "\r\n", "bom": "\ufeff", "text": "Permission denied\n",
		"cut": a[2:] + b,
	} {
		must.OK(t, os.WriteFile(name, []byte(content), 0o600))
	}
	for files, tc := range map[string]struct {
		want, wantWarning string
		wantErr           bool
	}{
		"commented":          {want: a},
		"windows":            {want: b},
		"der":                {want: b},
		"text":               {wantErr: true},
		"cut":                {wantErr: true},
		"a b":                {want: a + b},
		"no-newline windows": {want: a + b},
		"a der":              {want: a + b},
		"empty":              {wantWarning: "empty adds no certificate"},
		"blank":              {wantWarning: "blank adds no certificate"},
		"bom":                {wantWarning: "bom adds no certificate"},
		"empty b":            {want: b, wantWarning: "empty adds no certificate"},
		"a blank":            {want: a, wantWarning: "blank adds no certificate"},
		"a text":             {wantErr: true},
		"text a":             {wantErr: true},
	} {
		for _, flag := range []string{"--virtual-roots", "--pki-root", "--listener-ca"} {
			var args []string
			for file := range strings.FieldsSeq(files) {
				args = append(args, flag, file)
			}
			var warnings strings.Builder
			options, err := parseInit(t, args...).options(&warnings)
			got := map[string]string{"--virtual-roots": options.VirtualRoots, "--pki-root": options.PKIRoot, "--listener-ca": options.ListenerCAs}[flag]
			if got != tc.want || (err != nil) != tc.wantErr {
				t.Errorf("%v: got %q, %v", args, got, err)
			}
			if !strings.Contains(warnings.String(), tc.wantWarning) || (warnings.Len() == 0) != (tc.wantWarning == "") {
				t.Errorf("%v: got the warnings %q", args, &warnings)
			}
		}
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
