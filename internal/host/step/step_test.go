// SPDX-License-Identifier: Apache-2.0

package step

import (
	"errors"
	"fmt"
	"testing"
)

func TestWrapKeepsInnermostStep(t *testing.T) {
	cause := errors.New("cause")
	err := Wrap(Install, "", fmt.Errorf("around: %w", Wrap(Sign, "verifier", cause)))
	var stepErr *Error
	if !errors.As(err, &stepErr) || stepErr.Step != Sign || !errors.Is(err, cause) {
		t.Errorf("%v", err)
	}
	if Wrap(TPM, "", nil) != nil {
		t.Error("wrapping nil returned an error")
	}
}
