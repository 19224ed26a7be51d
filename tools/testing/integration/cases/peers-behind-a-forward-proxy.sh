#!/bin/bash
# Only the proxy in HTTP_PROXY knows the way to the peer URLs. It requires a password.
. "$(dirname "$0")/preamble.sh"
run python3 -c '
import asyncio

async def copy(reader, writer):
    while data := await reader.read(65536):
        writer.write(data)
    writer.close()

async def serve(reader, writer):
    head = await reader.readuntil(b"\r\n\r\n")
    if not head.startswith(b"CONNECT 192.0.2.1:") or b"Basic dTpw\r\n" not in head:
        return writer.write(b"HTTP/1.1 407 No\r\n\r\n")
    from_member, to_member = await asyncio.open_connection("127.0.0.1", int(head.split()[1].split(b":")[1]))
    writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
    await asyncio.gather(copy(reader, to_member), copy(from_member, writer))

async def main():
    await (await asyncio.start_server(serve, "127.0.0.1", 3128)).serve_forever()

asyncio.run(main())'
THREE=${THREE//127.0.0.1/192.0.2.1}
start_behind() { HTTP_PROXY=$1 start_members "$2" --initial-advertise-peer-urls "http://192.0.2.1:$((P + 10 * $2))"; }
for n in 0 1 2; do start_behind http://u:p@127.0.0.1:3128 $n; done
eventually are_ready 0 1 2 || wrong "no cluster: $(last_words "$T/m0.log")"
end_members KILL 0 1 2
start_behind http://u:mistyped@127.0.0.1:3128 0
eventually logs 0 'HTTP_PROXY.*407' || wrong "the log does not name the proxy: $(last_words "$T/m0.log")"
! logs 0 mistyped || wrong "the log has the password"
right
