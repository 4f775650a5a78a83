// SPDX-License-Identifier: Apache-2.0

package names

import (
	ecdsa "crypto/ecdsa"
	tss2 "funlab.casa/omen/tss2"
)

var _ func([]byte) bool = tss2.Is
var _ = tss2.Key{}

func _(v uint32) { x := tss2.Key{Parent: v}; v = *same(&v, &x.Parent) }
func _(v []byte) { x := tss2.Key{Public: v}; v = *same(&v, &x.Public) }
func _(v []byte) { x := tss2.Key{Private: v}; v = *same(&v, &x.Private) }

var _ func(tss2.Key) ([]byte, error) = tss2.Key.PEM
var _ func(tss2.Key) (*ecdsa.PublicKey, error) = tss2.Key.PublicKey

func _() { x := tss2.Label; var _ *string = &x }

var _ = map[bool]string{tss2.Label == "TSS2 PRIVATE KEY": "as it was", false: "another value"}
var _ func([]byte) (tss2.Key, error) = tss2.Parse
