// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"

	"funlab.casa/omen/test/crash"
)

// The main goroutine stays on the main thread only if it is locked during initialization.
func init() { runtime.LockOSThread() }

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "once: error:", err)
		os.Exit(1)
	}
}

func run() error {
	if strings.HasPrefix(filepath.Base(os.Args[0]), "keylime_") {
		return crash.RunFakeService(os.Args[1:])
	}
	if len(os.Args) < 2 {
		return errors.New("usage: once REQUEST [REQUEST...]")
	}
	for _, path := range os.Args[1:] {
		req, err := crash.LoadRequest(path)
		if err != nil {
			return err
		}
		if err := req.Run(context.Background(), os.Stdout); err != nil {
			return err
		}
	}
	return nil
}
