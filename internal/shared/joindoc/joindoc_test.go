// SPDX-License-Identifier: Apache-2.0

package joindoc

import (
	"bytes"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/testca"
)

func newTestDocument(t testing.TB) Document {
	ca := testca.New(t, "Join")
	return Document{
		Addresses: []string{"https://bao.example.test:8200"}, AuthPath: "auth/tpm", Role: "omen",
		ServerCA: string(ca.Bundle()), PKI: Mount{Path: "pki_int", Root: string(ca.RootPEM)},
		KeylimeClients: &Mount{Path: "pki_keylime_clients", Root: string(ca.RootPEM)},
	}
}

func TestEncodeParseRoundTrip(t *testing.T) {
	data, err := newTestDocument(t).Encode()
	if err != nil {
		t.Fatal(err)
	}
	d, err := Parse(data)
	if err != nil {
		t.Fatal(err)
	}
	reencoded, err := d.Encode()
	if err != nil || !bytes.Equal(reencoded, data) {
		t.Errorf("re-encoding changed the document: %v", err)
	}
}

func TestEncodeRejectsInvalidDocument(t *testing.T) {
	ca := testca.New(t, "Other")
	for name, mutate := range map[string]func(*Document){
		"no address":                func(d *Document) { d.Addresses = nil },
		"address without TLS":       func(d *Document) { d.Addresses = []string{"http://bao.example.test:8200"} },
		"auth path outside auth/":   func(d *Document) { d.AuthPath = "secret/tpm" },
		"auth path with ..":         func(d *Document) { d.AuthPath = "auth/../sys" },
		"role with a line break":    func(d *Document) { d.Role = "omen\nrole2" },
		"server name with a quote":  func(d *Document) { d.TLSServerName = `a"b` },
		"no server CA":              func(d *Document) { d.ServerCA = "" },
		"an intermediate as a root": func(d *Document) { d.PKI.Root = string(ca.IntermediatePEM) },
		"five roots":                func(d *Document) { d.PKI.Root = strings.Repeat(string(ca.RootPEM), 5) },
		"client mount with ..": func(d *Document) {
			d.KeylimeClients = &Mount{Path: "pki/../x", Root: string(ca.RootPEM)}
		},
	} {
		d := newTestDocument(t)
		mutate(&d)
		if _, err := d.Encode(); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

func TestParseRejectsMalformedInput(t *testing.T) {
	data, err := newTestDocument(t).Encode()
	if err != nil {
		t.Fatal(err)
	}
	for name, input := range map[string]string{
		"an unknown field": strings.Replace(string(data), `"role"`, `"command": "reboot", "role"`, 1),
		"a miscased field": strings.Replace(string(data), `"role"`, `"Role"`, 1),
		"a repeated field": strings.Replace(string(data), `"role"`, `"role": "other", "role"`, 1),
		"a later version":  strings.Replace(string(data), `"version": 1`, `"version": 2`, 1),
		"trailing data":    string(data) + "{}",
		"empty":            "",
		"too large":        string(data) + strings.Repeat(" ", MaxSize),
	} {
		if _, err := Parse([]byte(input)); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

func FuzzParse(f *testing.F) {
	data, err := newTestDocument(f).Encode()
	if err != nil {
		f.Fatal(err)
	}
	f.Add(data)
	f.Add([]byte(`{"version":1}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		if d, err := Parse(data); err == nil {
			if _, err := d.Encode(); err != nil && len(data) < MaxSize/2 {
				t.Errorf("a parsed document cannot be encoded: %v", err)
			}
		}
	})
}
