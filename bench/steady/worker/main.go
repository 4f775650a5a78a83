// SPDX-License-Identifier: Apache-2.0

// Command worker runs [steady.ServeCheckIns] on its standard input and output. The benchmark builds
// it from two commits, so that each plugin is measured with the client of its own commit.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"

	"funlab.casa/omen/bench/steady"
)

func main() {
	options := steady.Options{Hosts: 200, HostsWithSecrets: 200}
	flag.StringVar(&options.Plugin, "plugin", "", "path of the plugin's binary")
	flag.StringVar(&options.Version, "version", "", "version that the plugin reports")
	flag.StringVar(&options.DataDir, "dir", "", "where the server keeps its data")
	flag.Parse()
	if err := steady.ServeCheckIns(context.Background(), options, os.Stdin, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "worker:", err)
		os.Exit(1)
	}
}
