// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/outputtest"
	"funlab.casa/omen/internal/util/output"
)

func TestJoinDoesNotWaitForApprovalOfUnseenCode(t *testing.T) {
	code := must.Get(attest.ParseCode("0000-1111-2222-3333-4444"))(t)
	inv := &invocation{cli: &cli{Output: "text"}, stdout: output.NewWriter(io.Discard)}
	must.OK(t, inv.showApprovalCode(code, true))
	inv.stdout = output.NewWriter(outputtest.FullDisk(t))
	if err := inv.showApprovalCode(code, true); err == nil {
		t.Error("the join would wait")
	}
}
