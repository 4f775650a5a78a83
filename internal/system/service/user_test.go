// SPDX-License-Identifier: Apache-2.0

package service

import (
	"math"
	"slices"
	"testing"

	"funlab.casa/omen/internal/system/account"
)

func TestUnitUser(t *testing.T) {
	root := t.TempDir()
	writeUsers(t, root)
	users := account.ForRoot(root)
	for _, tc := range []struct {
		properties map[string]any
		uid, gid   int
	}{
		{map[string]any{}, 0, 0},
		{map[string]any{"User": "keylime"}, 4711, 4712},
		{map[string]any{"User": "db", "DynamicUser": true, "UID": uint32(61234), "GID": uint32(61235)}, 61234, 61235},
		{map[string]any{"User": "db", "DynamicUser": true, "UID": uint32(math.MaxUint32), "GID": uint32(math.MaxUint32)}, 0, 0}, // the unit is not running
		{map[string]any{"User": "keylime", "DynamicUser": true}, 4711, 4712},                                                    // a static user with that name exists
	} {
		got, err := unitUser(users, tc.properties)
		if err != nil || got.UID != tc.uid || got.GID != tc.gid {
			t.Errorf("%v: %+v, %v", tc.properties, got, err)
		}
	}
	if _, err := unitUser(users, map[string]any{"User": "db"}); err == nil {
		t.Error("an unknown user was accepted")
	}
}

func TestCredentialPaths(t *testing.T) {
	got := credentialPaths(map[string]any{
		"LoadCredential":          [][]any{{"key", "/etc/omen-db/db.key"}, {"ca", "site-ca"}},
		"LoadCredentialEncrypted": [][]any{{"password", "/etc/db.password"}},
		"SetCredential":           [][]any{{"mode", []byte("fast")}},
	})
	want := []string{"/etc/omen-db/db.key", "/etc/credstore/site-ca", "/run/credstore/site-ca", "/usr/lib/credstore/site-ca", "/etc/db.password"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q", got)
	}
}
