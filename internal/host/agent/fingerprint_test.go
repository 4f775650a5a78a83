// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"iter"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/shared/config"
)

// If the fingerprint changed, an upgrade or a downgrade would renew certificates and restart
// services.
func TestFingerprintMatchesFirstRelease(t *testing.T) {
	fullConfig := &config.Config{}
	fillNonZero(reflect.ValueOf(fullConfig).Elem())
	k := &fullConfig.Keylime
	k.Registrar = ""
	k.Verifier = ""
	k.Address = ""
	k.Mode = "" // v0.1 did not have these four settings
	for _, tc := range []struct {
		name   string
		config *config.Config
		want   string // fingerprint computed by v0.1
	}{
		{"nothing", &config.Config{}, "5bc4e54e3af2dff7c757e50d90444a97614547496adb6eb14b6261a74453826a"},
		{"a certificate", &config.Config{Certificates: []config.Certificate{{
			Name: "web", DNS: []string{}, IP: []netip.Addr{netip.MustParseAddr("::1")}, TTL: config.Duration{Duration: 24 * time.Hour},
		}}}, "daa598bb6a4ea082c912acf8c1b9cbe1517011979815d102eebd6eaae33496b9"},
		{"everything", fullConfig, "b07e63744ee776b403147211805b8fc1ce81a4a8d59e823ca49be442a59e17a9"},
	} {
		if got := fingerprint(tc.config); got != tc.want {
			t.Errorf("%s: %s", tc.name, got)
		}
	}
}

// Changing any configuration key must change the fingerprint. Add a new key to fingerprintInput, or
// to the excluded list if the key does not affect certificates.
func TestFingerprintCoversEveryConfigKey(t *testing.T) {
	excludedKeys := []string{
		"Boot", "Metrics", "WorkloadAPI", "Sinks", "Secrets", "Alarm",
		"Profiles",                     // config.Load copies a profile's values to its certificates
		"Certificates.Files.Directory", // config.Load copies it to Folder
		"Keylime.ClientPath", "Keylime.Quarantine", "Keylime.PollInterval", "Keylime.AgentVersion",
	}
	full := config.Config{}
	fillNonZero(reflect.ValueOf(&full).Elem())
	for key, value := range leafFields("", reflect.ValueOf(&full).Elem()) {
		if slices.ContainsFunc(excludedKeys, func(table string) bool { return strings.HasPrefix(key, "."+table) }) {
			continue
		}
		before := fingerprint(&full)
		old := reflect.ValueOf(value.Interface())
		value.SetZero()
		if fingerprint(&full) == before {
			t.Errorf("%s has changed, and nothing is due", key)
		}
		value.Set(old)
	}
}

// leafFields iterates over the exported leaf fields of v, and yields each field with its dotted
// path.
func leafFields(name string, v reflect.Value) iter.Seq2[string, reflect.Value] {
	return func(yield func(string, reflect.Value) bool) {
		switch {
		case v.Kind() == reflect.Struct && v.Type() != reflect.TypeFor[netip.Addr]():
			for i := range v.NumField() {
				if field := v.Type().Field(i); field.IsExported() {
					leafFields(name+"."+field.Name, v.Field(i))(yield)
				}
			}
		case v.Kind() == reflect.Slice:
			leafFields(name, v.Index(0))(yield)
		default:
			yield(name, v)
		}
	}
}

// fillNonZero sets every exported field of v to a nonzero value, recursively.
func fillNonZero(v reflect.Value) {
	switch v.Kind() {
	case reflect.String:
		v.SetString("x")
	case reflect.Bool:
		v.SetBool(true)
	case reflect.Int, reflect.Int64:
		v.SetInt(7)
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fillNonZero(v.Index(0))
	case reflect.Struct:
		if v.Type() == reflect.TypeFor[netip.Addr]() {
			v.Set(reflect.ValueOf(netip.IPv4Unspecified()))
			return
		}
		for i := range v.NumField() {
			if v.Type().Field(i).IsExported() { // unexported fields hold derived data, not settings
				fillNonZero(v.Field(i))
			}
		}
	}
}
