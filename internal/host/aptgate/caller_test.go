// SPDX-License-Identifier: Apache-2.0

package aptgate

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestHookEndsWithItsApt(t *testing.T) {
	if os.Getenv("IS_HOOK") != "" {
		ctx, stop := EndWithApt(t.Context())
		defer stop()
		fmt.Println("waiting")
		<-ctx.Done()
		return
	}
	// The outer shell stands for apt. "true" keeps each shell from replacing itself.
	apt := exec.Command("sh", "-c", `sh -c '"$0" -test.run=^TestHookEndsWithItsApt$ -test.timeout=2m; true' "$0"; true`, must.Get(os.Executable())(t))
	apt.Env = append(os.Environ(), "IS_HOOK=1")
	output := bufio.NewReader(must.Get(apt.StdoutPipe())(t))
	must.OK(t, apt.Start())
	defer apt.Wait()
	must.Get(output.ReadString('\n'))(t)
	must.OK(t, apt.Process.Kill())
	wantContains(t, string(must.Get(io.ReadAll(output))(t)), "PASS")
}
