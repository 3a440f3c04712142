package ports

import (
	"fmt"
	"net"
	"runtime"
	"testing"
)

func TestReservationExcludesOtherProcesses(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("no abstract sockets")
	}
	const unused = first - 1
	other, err := net.Listen("unix", fmt.Sprintf("@codis-lab-port-%d", unused)) // as another process would
	if err != nil {
		t.Fatal(err)
	}
	if lock(unused) {
		t.Error("locked a port that another process has reserved")
	}
	other.Close()
	if !lock(unused) {
		t.Error("cannot lock a port that has been released")
	}
	unlock(unused)

	port, release, err := Reserve(20000)
	if err != nil {
		t.Fatal(err)
	}
	defer release()
	if lock(port) || lock(port+20000) {
		t.Errorf("port %d or its offset is not reserved", port)
	}
}
