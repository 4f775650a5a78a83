// SPDX-License-Identifier: Apache-2.0

package main

import (
	"encoding/pem"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/attest/vendors"
	"funlab.casa/omen/internal/testutil/must"
)

// A testCorpus builds an input directory for this command from the module's own test data.
type testCorpus struct {
	t   *testing.T
	dir string
}

func (c testCorpus) add(subdir, file string, content []byte, expected string) {
	c.t.Helper()
	list := filepath.Join(c.dir, subdir, "LIST.tsv")
	text, err := os.ReadFile(list)
	if err != nil {
		text = []byte("file\texpected\n")
		must.OK(c.t, os.MkdirAll(filepath.Dir(list), 0o700))
	}
	must.OK(c.t, os.WriteFile(list, append(text, file+"\t"+expected+"\n"...), 0o600))
	must.OK(c.t, os.WriteFile(filepath.Join(c.dir, subdir, file), content, 0o600))
}

func (c testCorpus) read(path string) []byte {
	c.t.Helper()
	content, err := os.ReadFile(filepath.Join("attest", path))
	must.OK(c.t, err)
	if block, _ := pem.Decode(content); block != nil {
		return block.Bytes
	}
	return content
}

func (c testCorpus) checkOutput(wantDifferences int, wantLines ...string) {
	c.t.Helper()
	var out strings.Builder
	got, err := compare(c.dir, &out)
	must.OK(c.t, err)
	if got != wantDifferences || strings.Count(out.String(), "\n") != len(wantLines) {
		c.t.Errorf("%d differences, want %d:\n%s", got, wantDifferences, out.String())
	}
	for _, line := range wantLines {
		if !strings.Contains(out.String(), line) {
			c.t.Errorf("no %q in\n%s", line, out.String())
		}
	}
}

func TestCompareReportsEachDifference(t *testing.T) {
	t.Chdir("../../..")
	c := testCorpus{t, t.TempDir()}
	rhel, ubuntu := c.read("eventlog/testdata/logs/rhel8-uefi.bin"), c.read("eventlog/testdata/logs/ubuntu-2104-no-secure-boot.bin")
	ek := append(c.read("vendors/testdata/intel-rsa.pem"), 0xff, 0xff)
	list, err := vendors.List()
	must.OK(c.t, err)
	c.add("logs", "host--rhel8.bin", rhel, "Secure Boot on")
	c.add("logs", "host--ubuntu.bin", ubuntu, "Secure Boot off; against rhel8: PCR 7: moved: Secure Boot is off, was on")
	c.add("logs", "host--again.bin", rhel, "enforce and monitor both say: PCR 4: 5 events do not replay")
	c.add("logs", "vm--tdx.bin", c.read("eventlog/testdata/logs/ubuntu-2204-intel-tdx.bin"),
		"boot_components: still fulfils its baseline when only the disk's GUID (event 24, partition table) changes")
	c.add("logs", "vm--dstack.bin", c.read("eventlog/testdata/logs/dstack-intel-tdx.bin"), "Secure Boot as in the log; boot_components: fulfils a baseline made from itself (loader and kernel are in PCR 2)")
	c.add("ek", "intel.der", ek, "accepted, also as the agent's ek_certificate")
	c.add("ek-ca", "built-in.cer", list[len(list)-1].DER, "")
	virtualEK := c.read("verify/testdata/ek/google-confidential-rsa.pem")
	c.add("ek", "google.der", virtualEK, "accepted, class virtual: key usage tells it")
	c.checkOutput(0, "8 files, 8 as expected, 0 not")

	c.add("logs", "host--wrong.bin", rhel, "Secure Boot off")
	c.add("logs", "host--network.bin", rhel, "network boot named as such")
	c.add("logs", "host--unclear.bin", rhel, "a good log")
	c.add("logs", "host--disk.bin", rhel, "boot_components: still fulfils its baseline when only the disk's GUID (event 2, partition table) changes")
	c.add("logs", "host--cut.bin", rhel[:len(rhel)-1], "Secure Boot on")
	c.add("ek", "cut.der", ek[:100], "accepted")
	c.add("ek", "whole.der", ek, "accepted once the chip's own chain (NV) comes along")
	c.add("ek", "other-class.der", virtualEK, "accepted, class hardware")
	c.add("ek-ca", "missing.cer", virtualEK, "")
	c.add("notes", "x", nil, "")
	c.checkOutput(9, "logs/host--disk.bin: ", "notes: no check for this folder", `logs/host--wrong.bin: expected "Secure Boot off": it is on`, "logs/host--network.bin: ",
		`logs/host--unclear.bin: no check for "a good log"`, "logs/host--cut.bin: ", "ek/cut.der: ", "ek/whole.der: ",
		"ek/other-class.der: ", "ek-ca/missing.cer: ", "17 files, 8 as expected, 9 not")
}

func TestCompareRejectsEmptyDirectory(t *testing.T) {
	if _, err := compare(t.TempDir(), new(strings.Builder)); err == nil {
		t.Error("an empty directory was accepted")
	}
}
