// SPDX-License-Identifier: Apache-2.0

package keylimestate

import "regexp"

// A Wake asks the auth method for one UDP datagram whenever a host's package list changes. The datagram goes to the
// address from which the report has come.
//
// The controller cannot wait inside a request instead. OpenBao lets requests finish before it seals, steps down
// or reloads a plugin, and blocks all others meanwhile.
type Wake struct {
	Port uint16 `json:"port"`
	// Word is the datagram's content. It is random, and the controller accepts it once.
	Word string `json:"word"`
}

var wakeWordPattern = regexp.MustCompile(`^[A-Z2-7]{26}$`)

func (w *Wake) isValid() bool { return w.Port >= 1024 && wakeWordPattern.MatchString(w.Word) }
