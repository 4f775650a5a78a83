// SPDX-License-Identifier: Apache-2.0

package program

import (
	"context"
	"fmt"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// versionPattern matches a semantic version without build metadata. The version is also an image
// tag, which cannot contain "+".
var versionPattern = regexp.MustCompile(`^v(0|[1-9]\d*)\.(0|[1-9]\d*)\.(0|[1-9]\d*)(-[0-9A-Za-z.-]+)?$`)

// CheckVersion returns an error unless v is a semantic version with a leading "v", without build
// metadata, and at most 64 bytes long.
func CheckVersion(v string) error {
	if !versionPattern.MatchString(v) || len(v) > 64 {
		return fmt.Errorf("version %q: want vMAJOR.MINOR.PATCH, with -PRERELEASE perhaps", v)
	}
	return nil
}

// SourceDate returns the timestamp for all files that are built from source. That is epoch, in Unix
// seconds, or the time of the last commit if epoch is empty. See
// https://reproducible-builds.org/specs/source-date-epoch/.
func SourceDate(ctx context.Context, source, epoch string) (time.Time, error) {
	if epoch == "" {
		// The checkout may belong to another user. Trusting it is safe, because the user who builds
		// it runs its code anyway.
		git := exec.CommandContext(ctx, "git", "-c", "safe.directory=*", "-C", source, "log", "-1", "--format=%ct")
		out, err := git.Output()
		if err != nil {
			return time.Time{}, fmt.Errorf("find the time of the last commit: %w: without git or outside a clone, set SOURCE_DATE_EPOCH", err)
		}
		epoch = strings.TrimSpace(string(out))
	}
	seconds, err := strconv.ParseInt(epoch, 10, 64)
	if err != nil || seconds < 0 {
		return time.Time{}, fmt.Errorf("SOURCE_DATE_EPOCH %q: want seconds since 1970", epoch)
	}
	return time.Unix(seconds, 0).UTC(), nil
}
