// SPDX-License-Identifier: Apache-2.0

package tpmsim

import "testing"

func TestModelRejectsMissingCommandLikeKernel(t *testing.T) {
	createLoaded := []byte{0x80, 0x01, 0, 0, 0, 10, 0, 0, 0x01, 0x91}
	model := Model{Lacks: []string{"CreateLoaded"}}
	if code := model.errorCodeFor(createLoaded); code != 0xB0143 {
		t.Errorf("the response code is %#x", code)
	}
}
