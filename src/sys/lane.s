/* How a guest sends and receives on a connection of its host; lane.rs says more. It comes here from the bypass with the program's call in the usual
   registers, the address of that call in r11 and that of the lane's record in rcx. As that call does, it changes rax, rcx, r11 and the flags only.

   A thread can be stopped anywhere, and its host must know then what has happened. So each step is noted by a single store, and the labels that are
   global tell the rest. The program's memory is touched only where a fault undoes nothing. */

    .pushsection .text.mos_lane, "ax", @progbits
    .globl mos_lane_begin, mos_lane_saved, mos_lane_called, mos_lane_counted, mos_lane_done, mos_lane_back, mos_lane_end
    .set .Lboard, mos_lane_begin + {board}
    .balign 16
mos_lane_begin:
    mov [rip + .Lboard + {rax}], rax
    mov [rip + .Lboard + {rdi}], rdi
    mov [rip + .Lboard + {rsi}], rsi
    mov [rip + .Lboard + {rdx}], rdx
    mov [rip + .Lboard + {r8}], r8
    mov [rip + .Lboard + {r9}], r9
    mov [rip + .Lboard + {r10}], r10
    mov [rip + .Lboard + {call}], r11
mos_lane_saved:
    mov r9, rcx
    mov qword ptr [rip + .Lboard + {lacks}], 0
    cmp rax, {poll}
    je .Llane_poll
    cmp rax, {epoll_wait}
    je .Llane_epoll

/* A plain call has one part, which its saved registers describe. */
    mov qword ptr [rip + .Lboard + {looks}], 0
    mov qword ptr [rip + .Lboard + {parts_len}], 1
    lea rcx, [rip + .Lboard + {rsi}]
    mov [rip + .Lboard + {parts}], rcx
    mov [rip + .Lboard + {text}], rsi
    cmp rax, {read}
    je .Llane_sum
    cmp rax, {write}
    je .Llane_sum
    cmp rax, {readv}
    je 1f
    cmp rax, {writev}
    je 1f
    cmp qword ptr [r9 + {kind}], {socket}
    jne .Llane_back
    cmp rax, {sendmsg}
    je 2f
    and r10d, ~{nosignal}
    or r10, r8
    jnz .Llane_back
    cmp rax, {recvfrom}
    je .Llane_sum
    cmp rax, {sendto}
    je .Llane_sum
    jmp .Llane_back
2:  and edx, ~{nosignal}
    or rdx, [rsi + {name}]
    or rdx, [rsi + {control_len}]
    jnz .Llane_back
    mov rdx, [rsi + {vector_len}]
    mov rsi, [rsi + {vector}]
1:  lea rcx, [rdx - 1]
    cmp rcx, {most_parts}
    jae .Llane_back
    mov [rip + .Lboard + {parts_len}], rdx
    mov [rip + .Lboard + {parts}], rsi
    lea rcx, [rip + .Lboard + {staging}]
    mov [rip + .Lboard + {text}], rcx

/* Empty transfers, looks and nonsense are the host's. */
.Llane_sum:
    mov rsi, [rip + .Lboard + {parts}]
    mov rcx, [rip + .Lboard + {parts_len}]
    xor edx, edx
1:  mov r8, [rsi + 8]
    cmp r8, {most_count}
    ja .Llane_back
    add rdx, r8
    add rsi, 16
    loop 1b
    test rdx, rdx
    jz .Llane_back
    cmp rax, {readv}
    jne 1f
    mov ecx, {staging_len}
    cmp rdx, rcx
    cmova rdx, rcx
1:  mov [rip + .Lboard + {count}], rdx
.Llane_again:
    mov rax, [rip + .Lboard + {rax}]
    cmp rax, {read}
    je .Llane_receive
    cmp rax, {readv}
    je .Llane_receive
    cmp rax, {recvfrom}
    je .Llane_receive

    mov qword ptr [rip + .Lboard + {way}], {gone}
    mov rdx, [rip + .Lboard + {count}]
    mov [rip + .Lboard + {result}], rdx
    mov ecx, [r9 + {sent} + 4]
    cmp ecx, [r9 + {sends} + 4]
    jae .Llane_renew
    mov eax, [r9 + {sent}]
    lea r10, [rax + rdx + {head_len}]
    mov r8d, [r9 + {sends}]
    cmp r10, r8
    ja .Llane_renew
    imul r8, rcx, -{head_len}
    lea r10, [r10 + r8 - {head_len}]
    sub r10, [r9 + {heard}]
    cmp r10, [r9 + {credit}]
    jg .Llane_room
    add rax, [r9 + {log}]
    mov [rip + .Lboard + {offset}], rax
    lea r8, [rip + .Lboard]
    add r8, rax
    add rcx, [r9 + {model} + 8]
    mov [r8 + 8], rcx
    .irp word, 0, 16, 24
    mov rcx, [r9 + {model} + \word]
    mov [r8 + \word], rcx
    .endr
    mov rcx, [r9 + {len_at}]
    mov [r8 + rcx], rdx
    lea rdi, [r8 + {head_len}]
    mov r10, [rip + .Lboard + {parts}]
    mov rax, [rip + .Lboard + {parts_len}]
1:  mov rsi, [r10]
    mov rcx, [r10 + 8]
    rep movsb
    add r10, 16
    dec rax
    jnz 1b
    add rdx, {head_len}
    cmp rdx, [r9 + {long}]
    jae 1f
    mov eax, {sendto}
    mov rsi, r8
    mov r10, [r9 + {flags}]
    or r10, [r9 + {send_flags}]
    jmp .Llane_plain
1:  mov [rip + .Lboard + {asked}], rdx
    mov eax, {sendfile}
    mov rsi, [r9 + {file}]
    mov r10, rdx
    lea rdx, [rip + .Lboard + {offset}]
    jmp .Llane_call

/* A writer that lacks room takes heads until one says that there is some. */
.Llane_room:
    cmp rdx, [r9 + {awaits}]
    ja .Llane_renew
    mov qword ptr [rip + .Lboard + {lacks}], 1

/* The program may have had a part of the last frame, or all of it, and that may still be in the socket; a wait may have taken a head. */
.Llane_receive:
    mov qword ptr [rip + .Lboard + {way}], {taken}
    mov ecx, [r9 + {received}]
    mov r8, [r9 + {given}]
    mov rdx, r8
    sub rdx, [r9 + {taken}]
    jb .Llane_head
    jnz .Llane_behind
    sub r8, rcx
    jz 1f
    mov rcx, [r9 + {len_at}]
    mov rax, [r9 + rcx + {head}]
    lea rcx, [rax + {head_len}]
    sub rcx, r8
    jnz .Llane_text
    mov [r9 + {last_len}], rax
    mov rax, [r9 + {head} + 16]
    mov [r9 + {last_note}], rax
    bts r8, 32
    add [r9 + {received}], r8
1:  cmp qword ptr [rip + .Lboard + {lacks}], 0
    jne .Llane_listen
    mov ecx, [r9 + {received} + 4]
    cmp ecx, [r9 + {receives} + 4]
    jae .Llane_renew
    mov eax, [r9 + {received}]
    cmp eax, [r9 + {receives}]
    jae .Llane_renew

/* Between two frames, the writer of a stream is told how much has been read: by each text, and now and then by a receipt. */
    cmp qword ptr [r9 + {receipt}], 0
    je .Llane_listen
    imul rcx, rcx, -{head_len}
    add rax, rcx
    add rax, [r9 + {read_before}]
    mov [r9 + {model} + 16], rax
    mov rcx, rax
    sub rcx, [r9 + {receipt} + 8]
    cmp rcx, [r9 + {every}]
    jb .Llane_listen
    mov [r9 + {receipt} + 8], rax
    mov qword ptr [rip + .Lboard + {way}], {told}
    mov eax, {sendto}
    lea rsi, [r9 + {receipt}]
    mov edx, {head_len}
    mov r10d, {dontwait} | {nosignal}
    jmp .Llane_plain

/* A wait peeks. If it sees a short frame whole, the read needs no call, and that frame is taken when the program has answered. */
.Llane_listen:
    mov rax, [r9 + {taken}]
    inc rax
    cmp rax, [r9 + {seen}]
    je .Llane_seen
    cmp qword ptr [rip + .Lboard + {looks}], 0
    je .Llane_take_head
    mov qword ptr [rip + .Lboard + {way}], {peeked}
    mov edx, {short_frame}
    mov r10d, {peek} | {dontwait}
    jmp .Llane_into_head
.Llane_peeked:
    sub rax, {head_len}
    jbe .Llane_take_head
    mov rcx, [r9 + {head}]
    cmp rcx, [r9 + {model}]
    jne .Llane_take_head
    mov rcx, [r9 + {len_at}]
    mov rcx, [r9 + rcx + {head}]
    dec rcx
    cmp rcx, rax
    jae .Llane_take_head
    mov rax, [r9 + {taken}]
    inc rax
    mov [r9 + {seen}], rax
.Llane_seen:
    cmp qword ptr [rip + .Lboard + {looks}], 0
    jne .Llane_ready
    cmp qword ptr [rip + .Lboard + {lacks}], 0
    jne .Llane_back
    mov rcx, [r9 + {len_at}]
    mov rdx, [r9 + rcx + {head}]
    cmp rdx, [rip + .Lboard + {count}]
    ja .Llane_take_head
    mov [rip + .Lboard + {result}], rdx
    mov rcx, [r9 + {head} + 16]
    mov [r9 + {heard}], rcx
    lea rax, [rax + rdx + {head_len} - 1]
    lea rsi, [r9 + {head} + {head_len}]
    add r9, {given}
    jmp .Llane_scatter

/* An event loop waits once more before it lets the program answer: that finds nothing. */
.Llane_behind:
    mov r10d, {dontwait}
    mov rcx, [r9 + {seen}]
    jrcxz .Llane_into_head
    cmp qword ptr [rip + .Lboard + {looks}], 0
    je .Llane_into_head
    mov qword ptr [r9 + {seen}], 0
    jmp .Llane_idle
.Llane_take_head:
    mov qword ptr [rip + .Lboard + {way}], {taken}
    mov edx, {head_len}
    mov r10, [r9 + {flags}]
    or r10, [rip + .Lboard + {looks}]
    or r10, {waitall}
.Llane_into_head:
    lea rsi, [r9 + {head}]
    jmp .Llane_take

/* The host answers with a new record, if it has one. */
.Llane_renew:
    cmp qword ptr [rip + .Lboard + {looks}], 0
    jne .Llane_back
    mov eax, {renew}
    syscall
    mov r9, rax
    test rax, rax
    jg .Llane_again
    jmp .Llane_back

/* A receipt is noted, and is then as if it had not been taken. Any other head is for the host, unless it is that of a text, and of one that the program takes
   whole if it is a message. */
.Llane_head:
    mov rcx, [r9 + {head}]
    jrcxz 2f
    cmp rcx, [r9 + {receipt}]
    jne 2f
    mov rax, [r9 + {head} + 8]
    mov [r9 + {heard}], rax
    sub qword ptr [r9 + {taken}], {head_len}
    cmp qword ptr [rip + .Lboard + {lacks}], 0
    je .Llane_receive
    jmp .Llane_again
2:  cmp rcx, [r9 + {model}]
    jne .Llane_back
    cmp qword ptr [r9 + {receipt}], 0
    je 1f
    mov rax, [r9 + {head} + 16]
    mov [r9 + {heard}], rax
1:  mov rcx, [r9 + {len_at}]
    mov rcx, [r9 + rcx + {head}]
    lea rax, [rcx - 1]
    cmp rax, {longest}
    jae .Llane_back
    cmp qword ptr [r9 + {kind}], {messages}
    jne .Llane_text
    cmp rcx, [rip + .Lboard + {count}]
    ja .Llane_back
.Llane_text:
    cmp qword ptr [rip + .Lboard + {lacks}], 0
    jne .Llane_back
    cmp qword ptr [rip + .Lboard + {looks}], 0
    jne .Llane_ready
    mov rsi, [rip + .Lboard + {text}]
    mov rdx, [rip + .Lboard + {count}]
    cmp rdx, rcx
    cmova rdx, rcx
    mov [rip + .Lboard + {result}], rdx
    mov r10d, {waitall}
.Llane_take:
    mov eax, {recvfrom}
.Llane_plain:
    mov [rip + .Lboard + {asked}], rdx
    xor r8d, r8d
.Llane_call:
    mov rdi, [r9 + {fd}]
    syscall
mos_lane_called:
    test rax, rax
    jle .Llane_nothing
    mov rcx, [rip + .Lboard + {way}]
    add [r9 + rcx], rax
mos_lane_counted:
    cmp rcx, {peeked}
    je .Llane_peeked
    cmp rax, [rip + .Lboard + {asked}]
    jne .Llane_back
    cmp rcx, {told}
    je .Llane_receive
    cmp rcx, {taken}
    je 1f
    bts rax, 32
    add rax, [r9 + {sent}]
    add r9, {sent}
    jmp .Llane_note
1:  mov rdx, rax
    mov rax, [r9 + {taken}]
    cmp rax, [r9 + {given}]
    je .Llane_receive
    mov ecx, [r9 + {received}]
    add rcx, {head_len}
    cmp rax, rcx
    je .Llane_head
    add r9, {given}
    cmp qword ptr [rip + .Lboard + {rax}], {readv}
    jne .Llane_note
.Llane_scatter:
    mov r10, [rip + .Lboard + {parts}]
1:  mov rdi, [r10]
    mov rcx, [r10 + 8]
    cmp rcx, rdx
    cmova rcx, rdx
    sub rdx, rcx
    rep movsb
    add r10, 16
    test rdx, rdx
    jnz 1b
    jmp .Llane_note

/* A wait that does not wait, and is the one that the host has described: each lane of it is looked at for a head. */
.Llane_poll:
    cmp rsi, [rip + .Lboard + {wait} + {entries_len}]
    jne .Llane_back
    jmp 1f
.Llane_epoll:
    cmp edi, [rip + .Lboard + {wait} + {list}]
    jne .Llane_back
    cmp edx, [rip + .Lboard + {wait} + {entries_len}]
    jl .Llane_back
    mov edx, r10d
1:  test edx, edx
    jnz .Llane_back
    cmp rax, [rip + .Lboard + {wait}]
    jne .Llane_back
    inc qword ptr [rip + .Lboard + {waits}]
    mov qword ptr [rip + .Lboard + {looks}], {dontwait}
    mov qword ptr [rip + .Lboard + {result}], 0
    mov qword ptr [rip + .Lboard + {entry}], -1
    jmp .Llane_next

.Llane_nothing:
    cmp rax, -{eagain}
    jne .Llane_back
    cmp qword ptr [rip + .Lboard + {way}], {peeked}
    jne .Llane_back
.Llane_idle:
    xor r8d, r8d
    jmp 1f
.Llane_ready:
    mov r8d, 1
1:  mov rcx, [rip + .Lboard + {entry}]
    lea rdx, [rip + .Lboard + {wait} + {entries}]
    mov rdx, [rdx + 8 * rcx]
    cmp qword ptr [rip + .Lboard + {rax}], {poll}
    je 1f
    test r8, r8
    jz .Llane_next
    mov rax, [rip + .Lboard + {result}]
    lea rax, [rax + 2 * rax]
    mov rsi, [rip + .Lboard + {rsi}]
    mov dword ptr [rsi + 4 * rax], {readable}
    mov [rsi + 4 * rax + 4], rdx
    jmp .Llane_found

/* A poll may ask for room on a lane besides. If there is none, the host finds out more. */
1:  mov rdi, [rip + .Lboard + {rdi}]
    lea rdi, [rdi + 8 * rcx]
    mov rax, [rdi]
    xor rax, rdx
    test r9, r9
    jz 1f
    btr rax, 32 + {writable_bit}
    jnc 1f
    mov edx, [r9 + {sent}]
    add rdx, {whole}
    sub rdx, [r9 + {heard}]
    cmp rdx, [r9 + {credit}]
    jg .Llane_back
    bts r8d, {writable_bit}
1:  shl rax, 16
    jnz .Llane_back
    mov [rdi + 6], r8w
    test r8, r8
    jz .Llane_next
.Llane_found:
    inc qword ptr [rip + .Lboard + {result}]
.Llane_next:
    inc qword ptr [rip + .Lboard + {entry}]
    mov rcx, [rip + .Lboard + {entry}]
    cmp rcx, [rip + .Lboard + {wait} + {entries_len}]
    jae .Llane_done
    lea rdx, [rip + .Lboard + {wait} + {records}]
    mov r9, [rdx + 8 * rcx]
    test r9, r9
    jz .Llane_idle
    jmp .Llane_receive

    .macro mos_lane_return
    mov rdi, [rip + .Lboard + {rdi}]
    mov rsi, [rip + .Lboard + {rsi}]
    mov rdx, [rip + .Lboard + {rdx}]
    mov r8, [rip + .Lboard + {r8}]
    mov r9, [rip + .Lboard + {r9}]
    mov r10, [rip + .Lboard + {r10}]
    jmp r11
    .endm

.Llane_note:
    mov [r9], rax
mos_lane_done:
.Llane_done:
    mov rax, [rip + .Lboard + {result}]
    mov r11, [rip + .Lboard + {call}]
    add r11, {call_len}
    mos_lane_return

mos_lane_back:
.Llane_back:
    mov rax, [rip + .Lboard + {rax}]
    mov r11, [rip + .Lboard + {call}]
    mos_lane_return
    .purgem mos_lane_return
mos_lane_end:
    .popsection
