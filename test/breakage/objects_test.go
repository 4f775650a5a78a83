// SPDX-License-Identifier: Apache-2.0

package breakage

import (
	"encoding/json"
	"fmt"
	"maps"
	"path"
	"reflect"
	"regexp"
	"slices"
	"strings"
)

// plannedWritePattern matches the path of each write in the output of --commands.
var plannedWritePattern = regexp.MustCompile(`bao (?:write|patch)(?: -\S+)* ([^\s)]+)`)

// createdBy maps each action endpoint to the path of the object that it creates, relative to the
// mount.
var createdBy = map[string]string{
	"root/generate/internal":         "issuer/default",
	"root/sign-intermediate":         "issuer/default",
	"intermediate/generate/internal": "key/default",
	"intermediate/set-signed":        "issuer/default",
}

// createdObjects returns the paths of everything that "omen init" and "omen apply" have created.
func (e *testEnv) createdObjects() []string {
	// These objects appear in no plan: a login creates the host's record and identity, and the
	// operator creates the secrets.
	entity := e.mustRun("bao write -field=id identity/lookup/entity alias_name=$(bao read -format=json auth/tpm/host/web | grep -om1 'sha256-[0-9a-f]*') " +
		"alias_mount_accessor=$(bao read -field=accessor sys/auth/tpm)")
	paths := []string{"auth/tpm/host/web", "identity/entity/id/" + entity, "sys/mounts/kv", "kv/data/shared/app"}
	for _, match := range plannedWritePattern.FindAllStringSubmatch(e.plans, -1) {
		object := match[1]
		mount, endpoint, _ := strings.Cut(object, "/")
		switch {
		case createdBy[endpoint] != "":
			object = mount + "/" + createdBy[endpoint]
		case object == "auth/tpm/join-document":
			object += "/" + e.mustRun("bao read -field=join_document auth/tpm/fleet")
		case strings.HasPrefix(object, "sys/policies/acl/") && !strings.Contains(object, "omen-host-"):
			continue // no renewal depends on the staff policies
		case strings.HasPrefix(object, pluginCatalogPath):
			// Skip the plugin catalog. Its faults need a restart, and pluginFaults covers them.
			continue
		}
		if len(e.read(object)) == 0 {
			e.t.Fatalf("cannot read %s, which a plan writes: add it to createdBy", object)
		}
		paths = append(paths, object)
	}
	slices.Sort(paths)
	return slices.Compact(paths)
}

const pluginCatalogPath = "sys/plugins/catalog/"

// read returns the fields of an object, or nil if the object cannot be read.
func (e *testEnv) read(object string) map[string]any {
	secret, err := e.admin.Logical().ReadWithContext(e.t.Context(), object)
	if err != nil || secret == nil {
		return nil
	}
	return secret.Data
}

// setField changes one field of an object, and reports whether the stored value changed.
func (e *testEnv) setField(object, field string, value any) bool {
	before := e.read(object)[field]
	data := map[string]any{field: value}
	if object == "auth/tpm/fleet" {
		data["revision"] = e.read(object)["revision"]
	}
	// Use PATCH for PKI roles and issuers, because a write would reset all other fields.
	if strings.Contains(object, "/roles/") || strings.Contains(object, "/issuer/") {
		_, _ = e.admin.Logical().JSONMergePatch(e.t.Context(), object, data) // the comparison below detects a failure
	} else {
		_, _ = e.admin.Logical().WriteWithContext(e.t.Context(), object, data)
	}
	return !reflect.DeepEqual(before, e.read(object)[field])
}

// nameInStatus returns the text by which "omen status" refers to an object.
func nameInStatus(object string) string {
	mount, rest, _ := strings.Cut(object, "/")
	switch {
	case strings.HasPrefix(object, "sys/auth/"):
		return "auth method"
	case mount == "sys":
		return path.Base(strings.TrimSuffix(object, "/tune"))
	case mount == "identity":
		return "identity"
	case mount == "kv":
		return "secret app"
	case strings.HasPrefix(rest, "issuer/") || strings.HasPrefix(rest, "key/"):
		return "issuer of " + mount
	}
	return object
}

func deletionFault(object string) fault {
	f := fault{name: "delete " + object, wantMention: nameInStatus(object), inject: func(e *testEnv) bool {
		_, err := e.admin.Logical().DeleteWithContext(e.t.Context(), object)
		return err == nil
	}}
	if secret, ok := strings.CutPrefix(object, "kv/data/"); ok { // the operator must choose the version
		f.undo = func(e *testEnv) { e.mustRun("bao kv put kv/" + secret + " password=first") }
	}
	if object == "pki_keylime_clients/issuer/default" { // the operator must choose between a backup and a new root
		f.undo = func(e *testEnv) { e.mustRun("omen init") }
	}
	return f
}

// alternativeValues holds alternative values for specific fields. OpenBao would reject or ignore the
// generic values that alternativesFor derives for these fields.
var alternativeValues = map[string][]any{
	"key_type":                {"rsa"},
	"key_bits":                {384},
	"key_usage":               {"KeyAgreement", "DigitalSignature,CertSign"},
	"ext_key_usage":           {"ServerAuth", "CodeSigning"},
	"ext_key_usage_oids":      {"1.2.3.4"},
	"cn_validations":          {"email"},
	"not_after":               {"2020-01-01T00:00:00Z"},
	"not_before":              {"2099-01-01T00:00:00Z"},
	"not_after_bound":         {"ttl-limited", "2020-01-01T00:00:00Z"},
	"not_before_duration":     {3600},
	"allowed_domains":         {"web.example.test"},
	"usage":                   {"read-only,crl-signing"},
	"leaf_not_after_behavior": {"err"},
	"pcr_bank":                {"sha384"},
	"way_in":                  {"allow-list"},
	"ek_classes":              {"hardware"},
	"ek_key_types":            {"p384"},
	"secure_boot":             {"enforce"},
	"token_bound_cidrs":       {"192.0.2.0/24"},
	"token_type":              {"service"},
	"audiences":               {"https://other.example.test:8200||auth/tpm"},
	"pcr_digests":             {strings.Repeat("0", 64)},
}

// alternativesFor returns alternative values for a field, based on the type of its current value.
func alternativesFor(field string, current any) []any {
	values := slices.Clone(alternativeValues[field])
	switch v := current.(type) {
	case bool:
		return []any{!v}
	case json.Number:
		return append(values, 1)
	case string:
		if field == "policy" {
			return policyVariants(v)
		}
		return append(values, "", "other")
	default:
		return append(values, []string{}, []string{"other"})
	}
}

// policyVariants returns copies of policy that each lack one rule, and two copies with a stricter
// rule.
func policyVariants(policy string) (variants []any) {
	for _, rule := range regexp.MustCompile(`(?ms)^path .*?^}\n?`).FindAllString(policy, -1) {
		variants = append(variants, strings.Replace(policy, rule, "", 1))
	}
	return append(variants, strings.Replace(policy, `"format" = []`, `"other" = []`, 1), strings.Replace(policy, `"update"`, `"deny"`, 1))
}

// loginOnlyFields lists the fields that "omen status" cannot check, because only a login reveals their
// effect. Each value explains why.
var loginOnlyFields = map[string]string{
	"pcr_digests": "comparing it with the host's last boot would take a request for each host",
}

// fieldFaults returns one fault for each alternative value of each field of an object.
func (e *testEnv) fieldFaults(object string) (faults []fault) {
	fields := e.read(object)
	for _, field := range slices.Sorted(maps.Keys(fields)) {
		for i, value := range alternativesFor(field, fields[field]) {
			original := fields[field]
			if original == nil {
				original = []string{}
			}
			faults = append(faults, fault{
				name:             fmt.Sprintf("alter %s %s %d", object, field, i),
				wantMention:      nameInStatus(object),
				whyUnpredictable: loginOnlyFields[field],
				inject:           func(e *testEnv) bool { return e.setField(object, field, value) },
				undo:             func(e *testEnv) { e.setField(object, field, original) },
			})
		}
	}
	return faults
}

// objectFaults returns a deletion fault for every object, and field faults for one object of each
// kind. Of the PKI mounts, only pki_int and its roles get field faults, because omen checks all PKI
// mounts with the same code.
func (e *testEnv) objectFaults() (faults []fault) {
	for _, object := range e.createdObjects() {
		faults = append(faults, deletionFault(object))
		if !strings.Contains(object, "pki_root") && !strings.Contains(object, "pki_keylime_clients") {
			faults = append(faults, e.fieldFaults(object)...)
		}
	}
	return faults
}
