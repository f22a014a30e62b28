//! Checks the commands and flags in the Helm chart and its guide against this build. The `kubernetes` acceptance suite
//! runs them.

use super::global_flags;

const TEMPLATES: [&str; 4] = [
    include_str!("../../../deploy/helm/chancery/templates/_helpers.tpl"),
    include_str!("../../../deploy/helm/chancery/templates/nodes.yaml"),
    include_str!("../../../deploy/helm/chancery/templates/agent.yaml"),
    include_str!("../../../deploy/helm/chancery/templates/csi-driver.yaml"),
];
const GUIDE: &str = include_str!("../../../docs/operate/kubernetes.md");

fn assert_parses<'a>(arguments: impl Iterator<Item = &'a str>) {
    let sample = |word: &str| {
        let key = "0".repeat(64);
        word.replace("$(CLUSTER_KEY)", &key).replace("$CLUSTER_KEY", &key)
    };
    let line: Vec<String> = std::iter::once("chancery").chain(arguments).map(sample).collect();
    global_flags::parse(&line).unwrap_or_else(|error| panic!("{line:?}: {error}"));
}

#[test]
fn container_arguments_parse() {
    for template in TEMPLATES {
        let list = template.lines().map(str::trim).skip_while(|line| *line != "args:").skip(1);
        assert_parses(list.filter(|line| !line.starts_with('#')).map_while(|line| line.strip_prefix("- ")));
    }
}

#[test]
fn documented_commands_parse() {
    let guide = GUIDE.replace("\\\n", " ");
    let commands = guide.lines().filter_map(|line| {
        line.trim_start().strip_prefix("chancery ").or_else(|| Some(line.split_once(" -- chancery ")?.1))
    });
    let commands: Vec<&str> = commands.collect();
    assert!(commands.len() >= 7, "too few commands found: {commands:?}");
    for command in commands {
        let words = command.split_whitespace().take_while(|word| !matches!(*word, "<" | ">" | "#"));
        assert_parses(words.map(|word| word.trim_matches(['\'', '"'])));
    }
}

#[test]
fn chart_has_workspace_version() {
    let chart = include_str!("../../../deploy/helm/chancery/Chart.yaml");
    assert!(chart.contains(concat!("\nappVersion: ", env!("CARGO_PKG_VERSION"), "\n")), "{chart}");
}
