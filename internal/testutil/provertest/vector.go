// SPDX-License-Identifier: Apache-2.0

package provertest

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
)

// Vector is a recorded login. It contains the server's state, the host's messages and the expected
// outcome.
type Vector struct {
	About     string                  `json:"about"`
	Now       time.Time               `json:"now"`
	Roots     string                  `json:"roots"` // PEM bundle of trusted roots
	Audiences []string                `json:"audiences"`
	Request   attest.ChallengeRequest `json:"request"`
	Kind      attest.Kind             `json:"kind"`
	S         []byte                  `json:"s"` // challenge secret
	Selection attest.Selection        `json:"pcr_selection"`
	Login     attest.LoginRequest     `json:"login"`
	Expect    Outcome                 `json:"expect"`
}

// Outcome is the result of verifying a Vector: the rule if the login is rejected, or the verified
// facts if it is accepted.
type Outcome struct {
	Rule         attest.Rule  `json:"rule,omitempty"`
	TPMID        attest.TPMID `json:"tpm_id,omitempty"`
	PCRDigest    string       `json:"pcr_digest,omitempty"` // in hex
	ResetCount   uint32       `json:"reset_count,omitempty"`
	RestartCount uint32       `json:"restart_count,omitempty"`
}

// Clone returns a deep copy of v.
func (v *Vector) Clone(t testing.TB) *Vector {
	t.Helper()
	b, err := json.Marshal(v)
	must.OK(t, err)
	c := new(Vector)
	must.OK(t, json.Unmarshal(b, c))
	return c
}

// Vectors reads all vectors in dir and returns them keyed by file name.
func Vectors(t testing.TB, dir string) map[string]*Vector {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(dir, "*.json"))
	must.OK(t, err)
	if len(paths) == 0 {
		t.Fatalf("no vectors in %s", dir)
	}
	vectors := map[string]*Vector{}
	for _, path := range paths {
		b, err := os.ReadFile(path)
		must.OK(t, err)
		v := new(Vector)
		must.OK(t, json.Unmarshal(b, v))
		vectors[filepath.Base(path)] = v
	}
	return vectors
}

// Write saves v to path as JSON.
func (v *Vector) Write(t testing.TB, path string) {
	t.Helper()
	b, err := json.MarshalIndent(v, "", "  ")
	must.OK(t, err)
	must.OK(t, os.WriteFile(path, append(b, '\n'), 0o600))
}
