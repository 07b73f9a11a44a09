//! `godwit demo`: its flags are defined beside the demo.

pub use godwit_demo::DemoArgs;

#[cfg(test)]
mod tests {
    use clap::Parser;
    use clap::error::ErrorKind;
    use controller::config::PolicyName;

    use super::*;
    use crate::cli::{Cli, Command};

    fn demo(line: &[&str]) -> Result<DemoArgs, ErrorKind> {
        match Cli::try_parse_from([&["godwit", "demo"], line].concat()) {
            Ok(Cli {
                command: Command::Demo(args),
                ..
            }) => Ok(args),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error.kind()),
        }
    }

    #[test]
    fn the_demo_measures_the_model_beside_the_fixed_placement() {
        let args = demo(&[]).unwrap();
        assert_eq!((args.quick, args.shards, args.seed), (false, 256, 1));
        let pair = [PolicyName::StaticMajority, PolicyName::BurnModel];
        assert_eq!(args.policies(), pair);
        assert_eq!(demo(&["--quick"]).unwrap().policies(), pair);
    }

    #[test]
    fn every_flag_is_read() {
        let args = demo(&[
            "--quick",
            "--trace",
            "t.csv",
            "--zones",
            "z.csv",
            "--report",
            "r.json",
            "--html",
            "r.html",
            "--svg",
            "r.svg",
            "--data-dir",
            "d",
            "--seed",
            "7",
            "--shards",
            "64",
            "--policies",
            "burn-model,static-hash,burn-model",
        ])
        .unwrap();
        assert_eq!(args.policies(), [PolicyName::BurnModel, PolicyName::StaticHash]);
        let expected = DemoArgs {
            quick: true,
            input: Default::default(),
            days: None,
            trace: Some("t.csv".into()),
            zones: Some("z.csv".into()),
            policies: vec![
                PolicyName::BurnModel,
                PolicyName::StaticHash,
                PolicyName::BurnModel,
            ],
            shards: 64,
            seed: 7,
            data_dir: Some("d".into()),
            report: Some("r.json".into()),
            html: Some("r.html".into()),
            svg: Some("r.svg".into()),
            ..demo(&[]).unwrap()
        };
        assert_eq!(args, expected);
    }

    #[test]
    fn bad_values_are_refused() {
        assert_eq!(demo(&["--policies", "best"]), Err(ErrorKind::InvalidValue));
        assert_eq!(demo(&["--shards", "0"]), Err(ErrorKind::ValueValidation));
        assert_eq!(demo(&["--days", "0"]), Err(ErrorKind::ValueValidation));
        assert_eq!(
            demo(&["--days", "9", "--quick"]),
            Err(ErrorKind::ArgumentConflict)
        );
        assert_eq!(demo(&["--days", "9"]).map(|args| args.days), Ok(Some(9)));
        assert_eq!(
            demo(&["--trace", "t.csv"]),
            Err(ErrorKind::MissingRequiredArgument)
        );
    }
}
