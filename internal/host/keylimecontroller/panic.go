// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
)

var errPanic = errors.New("hit an internal error; its journal has the details")

// catchPanic runs work, and turns a panic into errPanic. The controller parses unauthenticated input,
// and shares its process with the renewals. Each of its goroutines must therefore use catchPanic.
func catchPanic(log *slog.Logger, work func() error) (err error) {
	defer func() {
		if value := recover(); value != nil {
			log.Error("panic in the Keylime controller", "panic", fmt.Sprint(value), "stack", string(debug.Stack()))
			err = errPanic
		}
	}()
	return work()
}
