package wire

import (
	"maps"
	"net"
	"os"
	"slices"
	"strconv"
)

// openerOf returns the name of the process that opened a connection, or "" if it is not in processes.
func openerOf(c *net.TCPConn, processes map[int]string) string {
	inode, err := inodeOf(c.RemoteAddr().(*net.TCPAddr), c.LocalAddr().(*net.TCPAddr))
	if err != nil || inode == "" {
		return ""
	}
	want := "socket:[" + inode + "]"
	for _, pid := range slices.Sorted(maps.Keys(processes)) { // nodes open most connections, and usually start before their servers
		dir := "/proc/" + strconv.Itoa(pid) + "/fd"
		d, err := os.Open(dir)
		if err != nil {
			continue // the process has exited
		}
		files, _ := d.Readdirnames(-1) // use what could be read
		d.Close()
		for _, file := range slices.Backward(files) {
			if link, err := os.Readlink(dir + "/" + file); err == nil && link == want {
				return processes[pid]
			}
		}
	}
	return ""
}
