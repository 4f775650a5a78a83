// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"encoding/base64"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"funlab.casa/omen/internal/util/errhint"
)

// base64Suffix marks a secret key whose value is base64-encoded binary data. It contains a colon,
// which is invalid in the file names of secrets. No key of a text value can therefore end with it.
const base64Suffix = ":base64"

// decodeValue returns the file name and the content for one key of a secret.
func decodeValue(key string, value any) (name, content string, err error) {
	name, isBase64 := strings.CutSuffix(key, base64Suffix)
	if !keyNamePattern.MatchString(name) {
		return "", "", invalidSecretError("key %.40q is not a valid file name", key)
	}
	text, ok := value.(string)
	if !ok {
		return "", "", invalidSecretError("the value of key %q is not text", key)
	}
	if !isBase64 {
		return name, text, nil
	}
	decoded, err := base64.StdEncoding.DecodeString(text) // DecodeString ignores line breaks
	if err != nil {
		return "", "", errhint.Errorf(binaryValueHint(name), "the value of key %q is not valid base64", key)
	}
	return name, string(decoded), nil
}

// checkNoReplacementChars rejects values that contain U+FFFD, which JSON encoders substitute for invalid
// UTF-8.
func checkNoReplacementChars(data map[string]any) error {
	for _, key := range slices.Sorted(maps.Keys(data)) {
		text, _ := data[key].(string)
		if keyNamePattern.MatchString(key) && strings.ContainsRune(text, utf8.RuneError) {
			return errhint.Errorf(binaryValueHint(key), "the value of key %q contains U+FFFD, so binary data was probably corrupted when it was stored", key)
		}
	}
	return nil
}

func binaryValueHint(name string) string {
	return "a binary value must be in base64, under the key " + name + base64Suffix + " instead of " + name + `. See "Store a binary file" in the manual (secrets.md)`
}

// Encode returns the values in a format that can be stored as JSON and passed back to [NewValues].
// Binary values are base64-encoded.
func (v Values) Encode() map[string]any {
	data := map[string]any{}
	for name, content := range v.reveal() {
		if utf8.ValidString(content) {
			data[name] = content
		} else {
			data[name+base64Suffix] = base64.StdEncoding.EncodeToString([]byte(content))
		}
	}
	return data
}
