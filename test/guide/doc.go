// SPDX-License-Identifier: Apache-2.0

// Package guide runs the migration guide, docs/migrate.md.
//
// The test starts with a private network from internal/testutil/testnet that contains the legacy,
// manually configured deployment. It runs each command of the guide, in order, on the host that the
// prompt names, and compares the output with the sample in the guide. It runs each step, rolls the
// step back, checks that the rollback left no trace, and runs the step again. Start reading at
// TestMigrationGuideAndRollbacks.
//
// The guide uses example names and addresses, which translateGuide replaces with those of the test
// network. That network has no systemd, no packages, no terminal for prompts, and no TPMs from a
// known vendor. The table substitutes replaces the commands that need them.
//
// The test needs the tools from "make setup". Run it with "go test ./test/guide", or as part of
// "make test-long".
package guide
