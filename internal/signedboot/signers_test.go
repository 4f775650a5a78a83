// SPDX-License-Identifier: Apache-2.0

package signedboot

import (
	"bytes"
	"crypto"
	"encoding/binary"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/attest/eventlog"
	"funlab.casa/omen/internal/testutil/bootlogs"
	"funlab.casa/omen/internal/testutil/must"
)

const (
	otherGUID = "0123456789abcdef"
	// minimalCertificate has only the outer structure of a certificate.
	minimalCertificate = "\x30\x07\x30\x00\x30\x00\x03\x01\x00"
)

func encodeVariable(guid, name, content string) string {
	header := binary.LittleEndian.AppendUint64([]byte(guid), uint64(len(name)))
	header = binary.LittleEndian.AppendUint64(header, uint64(len(content)))
	return string(header) + string(encodeUTF16(name)) + content
}

func TestWhichEventsAreSigners(t *testing.T) {
	const separator = "\x00\x00\x00\x00"
	hash := strings.Repeat("h", 32)
	db := func(content string) string { return encodeVariable(otherGUID, "db", content) }
	for name, tc := range map[string]struct {
		measured []string
		want     string // the signers' names
	}{
		"database":                      {[]string{db(hash)}, ""},
		"database again":                {[]string{db(hash), separator, db(hash)}, ""},
		"setting":                       {[]string{db("all"), encodeVariable(otherGUID, "dbx", hash)}, ""},
		"option ROM by hash":            {[]string{db("all"), db(otherGUID + hash)}, "image hash in db"},
		"early certificate":             {[]string{encodeVariable(otherGUID, "Key", minimalCertificate)}, "nonstandard certificate"},
		"first db after the separator":  {[]string{separator, db(hash)}, "image hash in db"},
		"certificate with owner":        {[]string{separator, db(otherGUID + minimalCertificate)}, "nonstandard certificate"},
		"certificate with more data":    {[]string{separator, db(hash), db(minimalCertificate + "x")}, "image hash in db, unknown event db"},
		"shim's validation is on":       {[]string{separator, db(hash), encodeVariable(shimGUID, "MokSBState", "\x00")}, "image hash in db"},
		"shim's setting":                {[]string{separator, encodeVariable(shimGUID, "SbatLevel", hash)}, ""},
		"shim's name with another GUID": {[]string{separator, encodeVariable(otherGUID, "SbatLevel", hash)}, "image hash in SbatLevel"},
		"Thunderbolt":                   {[]string{separator, db(hash), "Security Level is Downgraded to 0"}, "image hash in db"},
	} {
		t.Run(name, func(t *testing.T) {
			var events []eventlog.Event
			for _, data := range tc.measured {
				events = append(events, measurement(signerPCR, "", data))
			}
			log := must.Get(eventlog.Parse(bootlogs.Encode(t, events), selection.Bank))(t)
			signers := must.Get(ReadSigners(log, crypto.SHA256))(t)
			if got := strings.Join(slices.Sorted(maps.Values(signers)), ", "); got != tc.want {
				t.Errorf("got %q, want %q", got, tc.want)
			}
		})
	}
}

// FuzzParseVariable also parses the certificate that a variable may contain.
func FuzzParseVariable(f *testing.F) {
	for _, e := range bootlogs.Events(f, "new-signer") {
		if e.PCR == signerPCR {
			f.Add(e.Data)
		}
	}
	valid := encodeVariable(shimGUID, "MokList", minimalCertificate)
	f.Add([]byte(valid[:len(valid)-1]))
	f.Add([]byte(valid[:33]))
	f.Add([]byte(encodeVariable(shimGUID, "a\x00b", "")))
	f.Fuzz(func(t *testing.T, data []byte) {
		v := parseVariable(slices.Clip(data))
		if !bytes.Contains(data, v.content) || strings.Contains(v.name, "\x00") {
			t.Errorf("%q became %q", data, v)
		}
		r := signerReader{signers: Signers{}, pastSeparator: true}
		r.addEntry(v, data)
		if len(r.signers) != 1 {
			t.Errorf("%q has the signers %q", data, r.signers)
		}
	})
}

func TestDistributionCACoversOnlyItsSuccessors(t *testing.T) {
	rhel := observe(t, must.Get(os.ReadFile("../../attest/eventlog/testdata/logs/rhel8-uefi.bin"))(t))
	all := Signers{redHat1: "", redHat8: "", fedora2012: "", fedora2020: "", alma1: "", alma3: "", oracleKernel1: "", oracle2025: ""}
	for _, tc := range []struct{ accepted, gained []string }{
		{rhel.Signers.IDs(), []string{redHat8}},
		{[]string{fedora2012}, []string{fedora2020}},
		{[]string{alma2}, []string{alma3}},
		{[]string{oracleKernel2}, []string{oracle2025}},
		{[]string{microsoft2011, redHat8, fedora2020, alma3, oracle2025}, nil},
	} {
		gained := without(all.IDs(), slices.Concat(tc.accepted, all.Except(tc.accepted)))
		if !slices.Equal(gained, tc.gained) {
			t.Errorf("%q also covers %q, want %q", tc.accepted, gained, tc.gained)
		}
	}
}
