// Stands in for a tool: prints its arguments on one line, then its environment.
#include <stdio.h>

int main(int argc, char **argv, char **envp) {
    for (int i = 0; i < argc; i++)
        printf("%s%c", argv[i], i + 1 < argc ? ' ' : '\n');
    while (*envp)
        puts(*envp++);
    return 0;
}
