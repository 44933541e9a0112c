// Package external runs Kubernetes' components as processes, where the tests would run upstream's in their own.
package external

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"
)

// Process is a running component.
type Process struct {
	command *exec.Cmd
	exited  chan struct{}
	// failure is valid once exited is closed. It includes the log, because tests look for the reason in it.
	failure error
}

// Start runs `rudder COMPONENT`, or the program that a variable such as KUBE_APISERVER names.
// It returns when the component listens at the address.
func Start(component, address string, flags []string) (*Process, error) {
	command := exec.Command(os.Getenv("RUDDER"), append([]string{component}, flags...)...)
	if upstream := os.Getenv("KUBE_" + strings.ToUpper(strings.ReplaceAll(component, "-", "_"))); upstream != "" {
		command = exec.Command(upstream, flags...)
	}
	var log bytes.Buffer
	command.Stdout, command.Stderr = os.Stdout, io.MultiWriter(os.Stderr, &log)
	fmt.Fprintln(os.Stderr, "Starting", command)
	if err := command.Start(); err != nil {
		return nil, err
	}
	p := &Process{command: command, exited: make(chan struct{})}
	go func() {
		err := command.Wait()
		p.failure = fmt.Errorf("the %s ended (%v): %s", component, err, &log)
		close(p.exited)
	}()
	for {
		if connection, err := net.Dial("tcp", address); err == nil {
			return p, connection.Close()
		}
		select {
		case <-p.exited:
			return nil, p.failure
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// Run stops the component when the context ends. It fails if the component ends earlier, or does not stop cleanly.
func (p *Process) Run(ctx context.Context) error {
	select {
	case <-p.exited:
		return p.failure
	case <-ctx.Done():
	}
	p.command.Process.Signal(syscall.SIGTERM)
	<-p.exited
	if !p.command.ProcessState.Success() {
		return p.failure
	}
	return nil
}

// writeTemporary returns the name of a new file, which the runner removes with TMPDIR.
func writeTemporary(content []byte) string {
	file, err := os.CreateTemp("", "adapter")
	must(err)
	_, err = file.Write(content)
	must(err)
	must(file.Close())
	return file.Name()
}

// must is for errors of the adapter itself, which no test may take for an answer of the server.
func must(err error) {
	if err != nil {
		panic(err)
	}
}
